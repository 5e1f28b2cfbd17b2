/**
 * Simulates a former manager that is started again from its old disk.
 *
 * `speak.ts <data dir> <address> [<last index> <last term>]` connects with the certificate in the data directory. If an
 * index is given, it sends a Raft append that claims leadership in a very high term. Prints why the connection closed.
 */
import { openLock } from "../../../../agent/platform/sealing/lock.ts";
import { encodeFrame } from "../../../../core/raft/codec.ts";
import { loadPki } from "../../../../net/pki/store.ts";
import { connectRpc } from "../../../../net/rpc/client.ts";

const [dataDir = "", addr = "", lastIndex, lastTerm] = process.argv.slice(2);
const WAIT_MS = 60_000;

const tls = loadPki(dataDir, openLock(dataDir).files);
if (!tls) throw new Error(`There is no certificate in ${dataDir}`);
const ended = Promise.withResolvers<string>();
const late = setTimeout(() => ended.resolve(`still open after ${WAIT_MS} ms`), WAIT_MS);
try {
  const connection = await connectRpc({ addr, tls, timeoutMs: 10_000 });
  connection.onClose(ended.resolve);
  console.log("open");
  if (lastIndex !== undefined) {
    const index = Number(lastIndex) + 1;
    const term = 1_000_000;
    const data = new TextEncoder().encode("of a former manager");
    const append = {
      type: "append",
      term,
      epoch: 1,
      previousIndex: index - 1,
      previousTerm: Number(lastTerm),
      commitIndex: index,
      entries: [{ index, term, type: "normal", data }],
    } as const;
    connection.note("raft", { data: encodeFrame([append]) });
  }
  console.log(await ended.promise);
} catch (error) {
  console.log(String(error));
}
clearTimeout(late);
process.exit(0);
