// Binary values, pages and a fenced transaction, with a client generated from /openapi.json.
// README.md in this directory has the commands to build and run it.
import createClient from "openapi-fetch";
import type { paths } from "./dengine.js";

const OCTETS = "application/octet-stream";
const db = createClient<paths>({ baseUrl: process.argv[2] });
const latest = { consistency: "linearizable" } as const;

await values();
await pages();
await lock();

async function values() {
  const value = Buffer.from([0x00, 0xff, 0x80]);
  const path = { key: "blob/a" };
  ok(await db.PUT("/kv/{key}", { params: { path }, ...rawBody(value) }));
  const raw = ok(await db.GET("/kv/{key}", {
    params: { path, query: latest },
    headers: { Accept: OCTETS },
    parseAs: "arrayBuffer",
  }));
  console.log("raw value:", Buffer.from(raw).toString("hex"));

  for (const key of ["blob/b", "blob/c", "blob/d", "blob/e"]) {
    ok(await db.POST("/kv", { body: { key, value_base64: value.toString("base64") } }));
  }
  // A value that is valid UTF-8 would arrive in `value` instead.
  const params = { path: { key: "blob/b" }, query: latest };
  const item = ok(await db.GET("/item/{key}", { params }));
  console.log("JSON value:", Buffer.from(item.value_base64!, "base64").toString("hex"));
}

async function pages() {
  const query = { prefix: "blob/", start: "", limit: 2, ...latest };
  do {
    const page = ok(await db.GET("/kv", { params: { query } }));
    if (typeof page === "string") throw new Error("expected a page, not a stream");
    console.log("page:", ...page.items!.map((item) => item.key));
    query.start = page.next ?? ""; // with binary keys, also check `next_base64`
  } while (query.start);
}

async function lock() {
  const { id } = ok(await db.POST("/leases", { body: { ttl: 60 } }));
  const { token } = ok(await db.POST("/locks/{name}", {
    params: { path: { name: "reports" } },
    body: { lease: id, holder: "TypeScript example" },
  }));
  console.log(`lease ${id} has token ${token}`);
  await report(token, "done");

  ok(await db.DELETE("/leases/{id}", { params: { path: { id } } })); // releases the lock
  await report(token, "late");
  const { error } = await db.PUT("/kv/{key}", {
    params: { path: { key: "report" }, query: { lock: "reports", token } },
    ...rawBody(Buffer.from("late")),
  });
  console.log("put:", error?.code);
}

/** Write the text and count the run, if the token still holds the lock. */
async function report(token: number, text: string) {
  const outcome = ok(await db.POST("/txn", {
    body: {
      compare: [{ prefix: "reports/lock@", oldest: token }],
      then: [{ put: { key: "report", value: text } }, { add: { key: "runs" } }],
    },
  }));
  if (!outcome.succeeded) {
    console.log("transaction: refused");
    return;
  }
  // `number` is all that is left of the results if the proxy had to retry.
  const run = outcome.results ? outcome.results[1]?.value : outcome.number;
  console.log(`transaction: run ${run} at revision ${outcome.revision}`);
}

/** Return the options that send bytes unchanged. By default, openapi-fetch sends JSON. */
function rawBody(bytes: Uint8Array) {
  return { body: "", bodySerializer: () => bytes, headers: { "Content-Type": OCTETS } };
}

function ok<T>({ data, error }: { data?: T; error?: unknown }): T {
  if (data === undefined) throw new Error(JSON.stringify(error));
  return data;
}
