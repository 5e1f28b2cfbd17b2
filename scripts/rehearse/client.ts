/**
 * Inserts numbered rows, and prints each acknowledgement as JSON. It writes to every HOST:PORT argument that accepts a
 * connection, so a second database would acknowledge rows that are then lost.
 */
import { SQL } from "bun";

const INSERT_TIMEOUT_MS = 3_000;
const STARTED = "(extract(epoch from pg_postmaster_start_time()) * 1000)::float8 as started";
let nextId = 1;

async function write(address: string): Promise<never> {
  for (;;) {
    const sql = new SQL(`postgres://postgres@${address}/postgres`, { max: 1 });
    const query = (text: string) =>
      Promise.race([
        sql.unsafe<{ started: number }[]>(text),
        Bun.sleep(INSERT_TIMEOUT_MS).then(() => Promise.reject(new Error("timeout"))),
      ]);
    try {
      await query("create table if not exists acked (id int)");
      for (;;) {
        const id = nextId++;
        const [row] = await query(`insert into acked values (${id}) returning ${STARTED}`);
        console.log(JSON.stringify({ id, atMs: Date.now(), serverMs: row?.started }));
        await Bun.sleep(50);
      }
    } catch {
      sql.close({ timeout: 1 }).catch(() => {});
      await Bun.sleep(500);
    }
  }
}

await Promise.all(process.argv.slice(2).map(write));
