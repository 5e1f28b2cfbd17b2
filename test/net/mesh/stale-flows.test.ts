import { expect, test } from "bun:test";
import type { FlowQuery, Flow, Flows } from "../../../net/mesh/flows.ts";
import type { Interface } from "../../../net/mesh/kernel/observe.ts";
import { addressDigits } from "../../../net/mesh/plan/family.ts";
import { PROTOCOL_NUMBERS } from "../../../net/mesh/plan/names.ts";
import { planMesh } from "../../../net/mesh/plan/planner.ts";
import { createStaleFlowCleaner } from "../../../net/mesh/stale-flows.ts";
import type { MeshTable } from "../../../net/endpoints/table.ts";
import { waitFor } from "../../../scripts/lab/command.ts";
import { labService, labTable, UNDERLAY } from "./lab-state.ts";

const HOST = UNDERLAY(1);
/** The host's interface, with only the fields that are read. */
const INTERFACES = [{ name: "eth0", addresses: [{ address: HOST }] }] as unknown as Interface[];
const OPTIONS = { underlayMtu: 1500, balance: "random", hasBrNetfilter: true } as const;

function planOf(table: MeshTable) {
  const plan = planMesh(table, new Set(), OPTIONS);
  if (!plan) throw new Error("The table makes no plan");
  return plan;
}

/** Returns a flow from a client to a port on this host, forwarded to a task. */
const flow = (protocol: "tcp" | "udp", askedPort: number, task: string): Flow => ({
  family: "ipv4",
  replySource: addressDigits("ipv4", task),
  destination: addressDigits("ipv4", HOST),
  destinationPort: askedPort,
  protocol: PROTOCOL_NUMBERS[protocol],
  isTranslated: true,
  isClosed: false,
  name: Buffer.from(`${protocol} ${askedPort} of ${task}`),
});

function fakeFlows(flows: readonly Flow[]) {
  const asked: FlowQuery[] = [];
  const forgotten: string[] = [];
  const fake: Pick<Flows, "find" | "findByDestination" | "delete"> = {
    find: async () => [],
    findByDestination: async (wanted) => {
      asked.push(wanted);
      const isIt = ({ isTranslated, protocol, destinationPort: askedPort }: Flow) =>
        isTranslated === wanted.isTranslated && wanted.ports.has(`${protocol} ${askedPort}`);
      return flows.filter(isIt);
    },
    delete: async (found) => {
      forgotten.push(...found.map(({ name }) => name.toString()));
      return found.length;
    },
  };
  return { fake: fake as Flows, asked, forgotten };
}

const fail = (message: string) => {
  throw new Error(message);
};

test("deletes flows through a port that is unpublished or moved to another service", async () => {
  const table = labTable(1);
  const [here, there] = ["10.101.0.21", "10.103.0.33"];
  const { fake, forgotten } = fakeFlows([
    flow("udp", 9_000, here),
    flow("tcp", 8_080, here),
    flow("tcp", 8_082, there),
    // A flow to a standalone container.
    flow("tcp", 8_082, "172.17.0.5"),
  ]);
  const stale = createStaleFlowCleaner(fake, fail);
  const serve = () => {
    stale.served(planOf(table), INTERFACES);
    return waitFor("the end of it", () => !stale.isBusy());
  };
  await serve();
  expect(forgotten).toEqual([]);
  for (const name of ["web", "solo"]) {
    const service = labService(name);
    table.services.set(`service/${service.serviceId}`, { ...service, ports: [] });
  }
  await serve();
  // TCP flows are kept if their task is still reachable, and deleted otherwise.
  expect(forgotten.toSorted()).toEqual(["tcp 8082 of 10.103.0.33", "udp 9000 of 10.101.0.21"]);
});

test("deletes UDP flows that started while the NAT rules were missing", async () => {
  const { fake, asked } = fakeFlows([]);
  const stale = createStaleFlowCleaner(fake, fail);
  const plan = planOf(labTable(1));
  stale.served(plan, INTERFACES);
  await waitFor("the end of it", () => !stale.isBusy());
  asked.length = 0;
  stale.rulesRepaired(plan, INTERFACES);
  await waitFor("the end of it", () => !stale.isBusy());
  const [wanted, ...more] = asked;
  expect([wanted?.isTranslated, more]).toEqual([false, []]);
  for (const { address } of plan.filter.virtualIps) {
    expect(wanted?.services?.has(addressDigits("ipv4", address))).toBe(true);
  }
  expect(wanted?.addresses.has(addressDigits("ipv4", HOST))).toBe(true);
});
