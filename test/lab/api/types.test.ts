/** Sends the generated requests of test/differential/types to shoal and to Swarm, on the newest Docker Engine. */
import { expect, test } from "bun:test";
import { allowSwarm } from "../../../scripts/lab/stock-swarm.ts";
import {
  decode,
  encode,
  isIntegerType,
  mismatches,
} from "../../differential/types/docker-types.ts";
import {
  changesOf,
  type Collection,
  createGiven,
  describeChanges,
  OTHER_COLLECTIONS,
  requestOf,
  services,
  valueAt,
} from "../../differential/types/requests.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { describeLab, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

const engine = fullOnlyObstacle === undefined ? await newestEngine() : {};
const MAX = "9223372036854775807";
const TIMEOUT_MS = 30 * 60_000;
/** Swarm would create that many tasks. */
const TASK_COUNT = /\.(?:Replicas|TotalCompletions)$/;
/** Swarm cuts Retries to 32 bits. Engines before version 29 lack the next two, and take any string for an address. */
const INCOMPARABLE =
  /\.(?:Retries|SwapBytes|MemorySwappiness|Nameservers\.0|Subnet|IPRange|Gateway)$/;
const DECODING_ERROR = /cannot unmarshal|illegal base64|ParseAddr|ParsePrefix/;
/** The number of objects that the Docker CLI decodes in one list. */
const BATCH = 50;

function clientOf(unix: string) {
  return async (method: string, path: string, body?: unknown) => {
    const headers = { "content-type": "application/json" };
    const init = body === undefined ? {} : { headers, body: encode(body) };
    const response = await fetch(`http://d${path}`, { unix, method, keepalive: false, ...init });
    const text = await response.text();
    return { ok: response.ok, text, body: decode(text || "null") };
  };
}

describeLab("Docker's types", { hosts: 2, agents: true, isFullOnly: true, ...engine }, (lab) => {
  test(
    "64-bit integers reach containers, and survive a restart and a restore",
    async () => {
      const host = lab().host(1);
      const docker = (line: string) => host.docker(...line.split(" "));
      await docker(`swarm init --advertise-addr ${host.address} --cert-expiry 8760h`);
      await docker("swarm update --cert-expiry 2562047h47m16.854775807s");
      await docker("network create -d overlay --attachable open");
      const limits = `--ulimit cpu=${MAX} --network open`;
      await docker(
        `service create -q --no-resolve-image --name big ${limits} --restart-delay 8760h lab`,
      );
      const containers = [await docker("ps -q"), await docker(`run -d ${limits} lab`)];
      for (const id of containers) {
        expect(await docker(`inspect ${id}`)).toContain(`"Hard": ${MAX},`);
        await docker(`rm -f ${id}`);
      }
      const shown = async () => [
        await host.docker("service", "inspect", "-f", "{{json .Spec}}", "big"),
        await docker("info -f {{.Swarm.Cluster.Spec.CAConfig.NodeCertExpiry}}"),
      ];
      const before = await shown();
      expect(before).toEqual([
        expect.stringContaining(`"Hard":${MAX},`),
        "2562047h47m16.854775807s",
      ]);
      await host.killAgent("SIGKILL");
      await host.startAgent();
      expect(await waitFor("the manager", () => shown().catch(() => undefined))).toEqual(before);
      await host.run(["shoal", "backup", "--output", "/tmp/types.backup"]);
      await docker("swarm leave --force");
      await host.run(["shoal", "restore", "/tmp/types.backup", "--advertise-addr", host.address]);
      expect(await shown()).toEqual(before);
      await docker("service rm big");
    },
    TIMEOUT_MS,
  );

  test(
    "shoal rejects what Go cannot decode, returns Swarm's integers, and the Docker CLI decodes its lists",
    async () => {
      const [host, other] = [lab().host(1), lab().host(2)];
      await allowSwarm({ dir: lab().dir, hosts: [other] });
      await other.engine(
        "swarm",
        "init",
        "--advertise-addr",
        other.address,
        "--availability",
        "drain",
      );
      const nodeId = await host.docker("info", "-f", "{{.Swarm.NodeID}}");
      await host.docker("node", "update", "--availability", "drain", nodeId);
      const [shoal, swarm] = [clientOf(host.agentSocket()), clientOf(other.engineSocket())];
      const servicesOn = async (send: typeof shoal) =>
        services(await createGiven(async (path, body) => (await send("POST", path, body)).body));
      const pairs = OTHER_COLLECTIONS.map((one): [Collection, Collection] => [one, one]);
      pairs.unshift([await servicesOn(shoal), await servicesOn(swarm)]);

      const found: string[] = [];
      for (const [ours, theirs] of pairs) {
        const { root } = ours;
        const kept: string[] = [];
        const decodeKept = async () => {
          await host.docker(root.slice(1, -1), "ls");
          if (root === "/services") await host.docker("service", "ps", ...kept);
          for (const id of kept.splice(0)) await shoal("DELETE", `${root}/${id}`);
        };
        let compared = 0;
        for (const [index, change] of changesOf(ours).entries()) {
          const { path, type, value } = change;
          if (TASK_COUNT.test(path) && typeof value === "bigint" && value > 7n && value < 2n ** 64n)
            continue;
          const create = async (send: typeof shoal, subject: Collection) => {
            const base = { ...subject.base, Name: `typed${index}` };
            const response = await send(
              "POST",
              `${root}/create`,
              requestOf({ ...subject, base }, [change]),
            );
            const id = valueAt(response.body, "ID") ?? valueAt(response.body, "Id");
            if (typeof id !== "string") return { ...response, id: undefined, value: undefined };
            const { body } = await send("GET", `${root}/${id}`);
            return { ...response, id, value: valueAt(body, `Spec.${path}`) };
          };
          const [mine, stock] = await Promise.all([
            create(shoal, ours),
            // Swarm's handler panics on some incomplete objects, and closes the connection.
            create(swarm, theirs).catch(async (error: unknown) => {
              await swarm("GET", "/version");
              return { ok: false, text: String(error), id: undefined, value: undefined };
            }),
          ]);
          const report = (what: string) =>
            found.push(`${root} ${describeChanges([change])}: ${what}`);
          const isUndecodable = DECODING_ERROR.test(stock.text);
          if (isUndecodable && mine.ok) report(`accepted, but Swarm says ${stock.text}`);
          if (!INCOMPARABLE.test(path)) {
            if (isUndecodable !== mismatches(value, type).length > 0)
              report(`docker-types.ts disagrees with Swarm: ${stock.text}`);
            if (mine.ok && stock.ok && isIntegerType(type) && value && mine.value !== stock.value)
              report(
                `read back as ${encode(mine.value)}, and from Swarm as ${encode(stock.value)}`,
              );
          }
          if (mine.ok && stock.ok) compared += 1;
          if (stock.id) await swarm("DELETE", `${root}/${stock.id}`);
          if (mine.id) kept.push(mine.id);
          // Names, ports and subnets would conflict with those of the next request.
          const isExclusive = /^(?:Name|IPAM|EndpointSpec\.Ports)/.test(path);
          if (kept.length >= (isExclusive ? 1 : BATCH)) await decodeKept();
        }
        if (kept.length > 0) await decodeKept();
        expect(compared).toBeGreaterThan(20);
      }
      expect(found).toEqual([]);
    },
    TIMEOUT_MS,
  );
});
