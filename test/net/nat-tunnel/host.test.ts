import { expect, test } from "bun:test";
import { join } from "node:path";

const canTry = process.getuid?.() === 0 && Bun.which("unshare") !== null;

test.skipIf(!canTry)(
  "replies from the called address, and recovers from a port that is in use and from a deleted device",
  async () => {
    const script = join(import.meta.dir, "lab-host.ts");
    const child = Bun.spawn(["unshare", "--net", process.execPath, script], {
      stdio: ["ignore", "pipe", "inherit"],
    });
    expect(JSON.parse(await new Response(child.stdout).text())).toEqual([
      expect.stringContaining(
        "Failed to listen on UDP 4792 for the NAT tunnel: check whether another process uses the port",
      ),
      "to itself",
      "whole: true",
      "reply from 127.0.0.2",
      "whole: false",
      "woken: false",
      "whole: true",
      "whole: true",
      "to another",
    ]);
  },
);
