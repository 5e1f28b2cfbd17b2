import { expect, test } from "bun:test";
import { runInUml, umlObstacle } from "../../scripts/uml.ts";

const obstacle = umlObstacle();

test.skipIf(obstacle !== undefined)(
  `a kernel that exceeds its timeout is killed and reported as timed out${obstacle ? ` (skipped: ${obstacle})` : ""}`,
  async () => {
    const uml = await runInUml({ argv: ["sleep", "1000"], timeoutMs: 5_000 });
    uml.remove();
    expect(uml.code).toBeUndefined();
  },
);
