/** The conventions that all commands share: `--json`, and the exit codes in the manual. */
import { afterAll, describe, expect, test } from "bun:test";
import { PAGES } from "../../../../agent/client/cli/help.ts";
import { jsonText } from "../../../../agent/client/cli/common/print.ts";
import { program } from "../../../../agent/main.ts";
import { commandPath, documentedCommands } from "../../../../scripts/reference/cli.ts";
import { serveCluster } from "./served-cluster.ts";

const cluster = await serveCluster();
afterAll(() => cluster.stop());

/** The commands without --json, by reason. */
const WITHOUT_JSON = {
  "is interactive or runs until it is stopped": ["agent", "exec", "forward", "run", "top", "ui"],
  "prints a document or a file": ["backup", "completion", "help", "volume dump"],
  "only confirms a change": [
    "cluster-backup disable",
    "cluster-backup enable",
    "host-socket",
    "node resume",
    "pool create",
    "pool grow",
    "restore",
    "slots forget",
    "slots start",
    "slots stop",
    "stack rm",
    "vault rotate",
    "volume accept",
    "volume rm",
    "operation cancel",
  ],
  "starts an operation, whose result operation wait --json prints": [
    "cluster-backup check",
    "cluster-backup run",
    "slots failover",
    "slots move",
    "volume backup",
    "volume check",
    "volume move",
    "volume restore",
    "volume verify",
    "image restore",
  ],
  "reports its steps, whose result the exit code gives": ["cluster recover", "restart", "scale"],
};

describe("--json", () => {
  test("every command has it, or a reason not to", () => {
    const lacking = documentedCommands(program)
      .filter(({ options }) => !options.some(({ long }) => long === "--json"))
      .map((command) => commandPath(command).replace("shoal ", ""));
    expect(lacking.toSorted()).toEqual(Object.values(WITHOUT_JSON).flat().toSorted());
  });

  test.each([
    ["status", { node: { isManager: true } }],
    ["why shop_web", { name: "shop_web", isHealthy: false }],
    ["rebalance --dry-run", { Moves: [] }],
    ["api-certs certs --client alice", [{ Kind: "client", Directory: "certs/client-alice" }]],
  ])("shoal %s prints only JSON", async (line, expected) => {
    expect(JSON.parse((await cluster.run(`shoal ${line} --json`)).stdout)).toMatchObject(expected);
  });

  test.each(["deploy --yes", "stack deploy -c c.yaml s", "stack rollback s", "stack promote s"])(
    "shoal %s reports a failed connection as JSON",
    async (line) => {
      const { code, stdout } = await cluster.run(`shoal ${line} --json --context absent`);
      expect([code, JSON.parse(stdout).Error]).toEqual([1, expect.stringContaining('"absent"')]);
    },
  );

  test("is refused where it would be ignored", async () => {
    const { code, stderr } = await cluster.run("shoal rebalance --yes --json");
    expect([code, stderr]).toEqual([1, expect.stringContaining("requires option '--dry-run'")]);
  });

  test("escapes every control character", () => {
    const text = "\u001b[2J\u009b2J\u007f";
    expect(jsonText(text)).toMatch(/^[ -~]+$/);
    expect(JSON.parse(jsonText(text))).toBe(text);
  });

  test("status has a readable form", async () => {
    expect((await cluster.run("shoal status --pretty")).stdout).toMatch(
      /^State: +active manager\n.*\nMANAGER +ADDRESS/s,
    );
  });
});

describe("exit codes", () => {
  const QUIET = /^$/;
  /** Signals the command once it has printed. Job control keeps bash from making it ignore SIGINT. */
  const signalled = (signal: string) =>
    `set -m; shoal events -f > ${signal} & set +m; until [ -s ${signal} ]; do sleep 0.1; done; kill -${signal} $!; wait $! 2>/dev/null`;
  const CASES: [code: number, script: string, stderr: RegExp][] = [
    [0, "shoal why shop_web", QUIET],
    [1, "shoal why --unknown shop_web", /unknown option/],
    [1, "shoal why nope", /No such service/],
    [1, "shoal status --socket missing.sock", /Cannot reach the cluster/],
    [1, "shoal completion bash > /dev/full", /^Cannot write to standard output: .*\n$/],
    [1, "shoal cert revoke alice --serial 01", /exactly one of/],
    [1, "shoal cert revoke certs/client-alice", /looks like a path.*--name/],
    [1, "shoal cert revoke --file shoal", /not a certificate/],
    [1, "shoal stack logs shop nope", /no service "nope". Its services are: shop_db, shop_web/],
    [3, "shoal why --exit-code shop_web", QUIET],
    [4, "shoal alerts --exit-code", QUIET],
    [
      70,
      "shoal agent --data-dir data --socket agent.sock --engine none.sock --api-listen invalid >&2",
      /Invalid API address/,
    ],
    [130, signalled("INT"), QUIET],
    [141, "set -o pipefail; shoal events -f | head -1", QUIET],
    [143, signalled("TERM"), QUIET],
  ];

  test.each(CASES)("%d: %s", async (code, script, stderr) => {
    const unknown = [{ kinds: [], reason: "no leader" }];
    (await cluster.lab.ports.health()).report = async () => ({ alerts: [], unknown });
    cluster.lab.ports.eventLogCursor = () => "0";
    cluster.lab.ports.readEventLog = async () => [
      { atMs: Date.now(), type: "node", id: "n", name: "n", text: "changed" },
    ];
    expect(await cluster.run(script)).toMatchObject({
      code,
      stderr: expect.stringMatching(stderr),
    });
  });

  test("the manual lists exactly these", () => {
    const listed = [...PAGES.cli.matchAll(/^\| `(\d+)` \|/gm)].map(([, code]) => Number(code));
    expect(listed).toEqual([...new Set(CASES.map(([code]) => code))]);
  });
});
