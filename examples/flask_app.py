"""A Flask application whose workers share a store in ./data.

pip install flask gunicorn
gunicorn --workers 4 flask_app:app                  also with --preload or -k gevent
flask --app flask_app run --debug --port 8000       for development

curl -X POST http://127.0.0.1:8000/visits/home      count a visit
curl http://127.0.0.1:8000/visits/home              read the count
"""

import os

from flask import Flask, Response, jsonify

import dengine
from dengine.errors import OutcomeUnknownError, UnavailableError

app = Flask(__name__)
store = dengine.connect(os.environ.get("STORE", "./data"))


@app.post("/visits/<page>")
def visit(page: str) -> Response:
    return jsonify(store.add(f"visits/{page}"))


@app.get("/visits/<page>")
def visits(page: str) -> Response:
    return jsonify(int(store.get(f"visits/{page}", b"0")))


@app.errorhandler(UnavailableError)
def unavailable(error: UnavailableError) -> tuple[Response, int]:
    """Return 504 if the write may have been applied, else 503."""
    return jsonify(detail=str(error)), 504 if isinstance(error, OutcomeUnknownError) else 503
