"""A web service with sessions, a rate limit, a live feature flag and a background job.

    pip install ".[cachelib,limits,huey]" flask flask-session flask-limiter
    python examples/webapp.py

Open http://127.0.0.1:5000/ in two windows, and switch the flag in one of them. The data is in
./data. To keep it on the three nodes of `make start-cluster` instead, change one setting:

    DENGINE_URL=http://127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 python examples/webapp.py

Either way, you can start more copies with other values of PORT.
"""

import json
import os
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime

from flask import Flask, Response, render_template_string, session
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address
from flask_session import Session  # type: ignore[import-untyped]

import dengine
import dengine.contrib.limits  # registers the dengine+ URLs
from dengine.contrib.cachelib import DengineCache
from dengine.contrib.huey import DengineHuey

URL = os.environ.get("DENGINE_URL", "file:./data")
PAGE = """<!doctype html>
<html lang="en"><meta charset="utf-8"><title>dengine example</title><link rel="icon" href="data:,">
<meta name="viewport" content="width=device-width">
<style>
  html { font: 18px/1.5 system-ui; padding: 2em } html.dark { color-scheme: dark }
  button { font: inherit } h2 { margin-bottom: 0 }
</style>
<h1>dengine example</h1>
<h2>Session</h2><p>You have loaded this page <b id="visits">{{ visits }}</b> times.
<h2>Feature flag</h2><p><button id="flag">Switch dark mode for everyone</button>
<h2>Background job</h2><p><button id="job">Count primes</button> <span id="status"></span>
<p id="report">
<script>
  const element = id => document.getElementById(id), post = path => fetch(path, {method: "POST"});
  element("flag").onclick = () => post("/flag");
  element("job").onclick = async () => element("status").textContent =
    (await post("/job")).ok ? "Queued." : "Rate limit reached: 3 jobs a minute.";
  new EventSource("/events").onmessage = ({data}) => {
    const {dark, report} = JSON.parse(data);
    document.documentElement.classList.toggle("dark", dark);
    element("report").textContent = report;
  };
</script>"""


@dataclass
class Site:
    dark: bool = False
    report: str = "No job has run yet."


sites = dengine.connect(URL).typed("site/", Site)
huey = DengineHuey("webapp", url=URL, results=False)
app = Flask(__name__)
app.config.update(SESSION_TYPE="cachelib", SESSION_CACHELIB=DengineCache(URL, key_prefix="session"))
Session(app)
limiter = Limiter(get_remote_address, app=app, storage_uri=f"dengine+{URL}")


@huey.task()  # type: ignore[untyped-decorator]
def count_primes(limit: int) -> None:
    count = sum(all(n % d for d in range(2, int(n**0.5) + 1)) for n in range(2, limit))
    report = f"{count} primes below {limit}, counted at {datetime.now(UTC):%H:%M:%S} UTC."
    sites.modify("main", lambda site: Site(site.dark, report), default=Site())


@app.get("/")
def index() -> str:
    session["visits"] = session.get("visits", 0) + 1
    return render_template_string(PAGE, visits=session["visits"])


@app.post("/flag")
def switch_flag() -> str:
    sites.modify("main", lambda site: Site(not site.dark, site.report), default=Site())
    return "switched"


@app.post("/job")
@limiter.limit("3 per minute")
def start_job() -> str:
    count_primes(50_000)
    return "queued"


@app.get("/events")
def events() -> Response:
    def stream() -> Iterator[str]:
        with sites.watch("main", timeout=15) as watch:
            while True:
                yield f"data: {json.dumps(vars(sites.get('main', Site())))}\n\n"
                try:
                    next(watch)
                except TimeoutError:  # send the state again, to notice a closed window
                    continue

    return Response(stream(), mimetype="text/event-stream")


if __name__ == "__main__":
    port = int(os.environ.get("PORT", "5000"))
    threading.Thread(target=app.run, args=("127.0.0.1", port), daemon=True).start()
    huey.create_consumer(workers=2).run()  # until Ctrl-C
