import { expect, test } from "bun:test";
import net from "node:net";
import { createUpstreamConnections } from "../../../../agent/api/proxy/upstreams.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";

test("a connection to another node is closed after the idle timeout", async () => {
  const node = net.createServer();
  await new Promise<void>((resolve) => node.listen(0, "127.0.0.1", resolve));
  const address = node.address();
  if (typeof address !== "object" || !address) throw new Error("not bound");
  const nothing = () => undefined;
  const ended: string[] = [];
  const onEnd = () => ended.push("a line");
  const events = { onData: nothing, onDrain: nothing, onEnd, onError: nothing };
  const paths = { innerSocketPath: "", engineSocket: "" };
  const lines = createUpstreamConnections(paths, { ...events, onClose: nothing }, 50);
  let dialled = 0;
  const route = {
    upstream: "node n2",
    head: new Uint8Array(),
    open: async () => {
      dialled += 1;
      return net.connect(address.port, "127.0.0.1");
    },
  } as const;
  const first = await lines.connect(route, () => true);
  lines.startIdleTimer();
  // The next request arrives before the timeout.
  lines.stopIdleTimer();
  expect(await lines.connect(route, () => true)).toBe(first);
  await Bun.sleep(200);
  expect(first?.destroyed).toBe(false);
  lines.startIdleTimer();
  await waitFor("its end", () => first?.destroyed);
  expect(await lines.connect(route, () => true)).not.toBe(first);
  expect(dialled).toBe(2);
  // Reporting the close would disconnect the client too.
  expect(ended).toEqual([]);
  lines.destroy();
  node.close();
});
