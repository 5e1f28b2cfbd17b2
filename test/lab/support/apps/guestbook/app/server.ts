/** A guestbook: POST adds an entry to PostgreSQL, and every request returns all entries. */
import { sql } from "bun";

const VERSION = "one";

const server = Bun.serve({
  port: 3_000,
  async fetch(request) {
    if (request.method === "POST")
      await sql`INSERT INTO entries (text) VALUES (${await request.text()})`;
    const rows = await sql<{ text: string }[]>`SELECT text FROM entries ORDER BY id`;
    return new Response(`${VERSION}: ${rows.map(({ text }) => text).join(", ")}`);
  },
});
process.on("SIGTERM", () => void server.stop().then(() => process.exit(0)));
