/**
 * A guestbook: POST adds an entry to PostgreSQL, and every request is counted in Redis, is logged, and returns the
 * greeting and all entries. It exits at once if it cannot use its database.
 */
import { readFileSync } from "node:fs";

const password = readFileSync("/run/secrets/db_password", "utf8").trim();
const sql = new Bun.SQL({ password, max: 1 });
const redis = new Bun.RedisClient("redis://cache");

await sql`SELECT 1`.catch((error: unknown) => {
  console.error(`Cannot start: ${String(error)}`);
  process.exit(1);
});

const server = Bun.serve({
  port: 3_000,
  async fetch(request) {
    if (request.method === "POST")
      await sql`INSERT INTO entries (text) VALUES (${await request.text()})`;
    const rows = await sql<{ text: string }[]>`SELECT text FROM entries ORDER BY id`;
    const visit = await redis.incr("visits");
    console.log(`${request.method} ${new URL(request.url).pathname} (visit ${visit})`);
    return new Response(`${process.env["GREETING"]}: ${rows.map(({ text }) => text).join(", ")}`);
  },
  error: (error) => new Response(String(error), { status: 500 }),
});
console.log(`Listening on port ${server.port}`);
process.on("SIGTERM", () => void server.stop().then(() => process.exit(0)));
