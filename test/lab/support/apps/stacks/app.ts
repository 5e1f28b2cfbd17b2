/**
 * The web application. `/` queries PostgreSQL and Redis and responds with the version; `/orders` lists the stored
 * orders, after adding the one in `?add=`.
 */
import { readFileSync } from "node:fs";

/** Time for keep-alive clients to receive `Connection: close`. */
const SHUTDOWN_MS = 3_000;

const password = readFileSync("/run/secrets/db_password", "utf8").trim();
const sql = new Bun.SQL({ hostname: "db", username: "postgres", password, max: 2 });
let redis: Bun.RedisClient | undefined;
let isStopping = false;

async function respond({ pathname, searchParams }: URL): Promise<string> {
  if (pathname === "/health") return "ok";
  if (pathname === "/orders") {
    const item = searchParams.get("add");
    await sql`create table if not exists orders (item text primary key)`;
    if (item !== null) await sql`insert into orders values (${item}) on conflict do nothing`;
    const rows = await sql<{ item: string }[]>`select item from orders order by item`;
    return rows.map((row) => row.item).join();
  }
  await sql`select 1`;
  redis ??= new Bun.RedisClient("redis://redis", { autoReconnect: false });
  await redis.incr("requests").catch((error: unknown) => {
    // The next request reconnects.
    redis = undefined;
    throw error;
  });
  return process.env["VERSION"] ?? "";
}

Bun.serve({
  port: 3_000,
  idleTimeout: 120,
  fetch: async (request) => {
    const body = await respond(new URL(request.url));
    const isLast = isStopping || request.headers.get("connection") === "close";
    return new Response(body, { headers: isLast ? { connection: "close" } : {} });
  },
  error: (error) => new Response(String(error), { status: 500 }),
});
process.on("SIGTERM", () => {
  isStopping = true;
  setTimeout(() => process.exit(0), SHUTDOWN_MS);
});
