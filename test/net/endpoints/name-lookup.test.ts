import { describe, expect, test } from "bun:test";
import type { EndpointEntry, ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import { answerQuestion } from "../../../net/dns/answer.ts";
import { labTable, networkId } from "../mesh/lab-state.ts";
import { nameTable } from "./build-name-table.ts";

const SUBNETS = { netA: "10.101.0", netB: "10.102.0" };
type Net = keyof typeof SUBNETS;

/** Builds services and tasks on netA and netB. `ask` queries from service `shop_app`, which is on both. */
function world() {
  const table = labTable(1);
  table.services.clear();
  table.endpoints.clear();
  const legs = (nets: Net[], last: number) =>
    nets.map((net) => ({ networkId: networkId(net), address: `${SUBNETS[net]}.${last}` }));
  const service = (
    name: string,
    net: Net,
    set: Partial<ServiceEntry> = {},
    more: string[] = [],
  ) => {
    const [stack = "", short = ""] = name.split("_");
    const aliases = [{ networkId: networkId(net), names: [short, ...more] }];
    const entry = { serviceId: name, name, stack, virtualIps: [], ports: [], aliases };
    table.services.set(`service/${name}`, { ...entry, mode: "dnsrr", ...set });
  };
  const task = (name: string, nets: Net[], last: number, set: Partial<EndpointEntry> = {}) =>
    table.endpoints.set(`endpoint/${last}`, {
      taskId: `t${last}`,
      serviceId: name.split(".")[0] ?? "",
      name: `${name}.t${last}`,
      nodeId: "n",
      addresses: legs(nets, last),
      isReady: true,
      ...set,
    });
  service("shop_app", "netB");
  task("shop_app.1", ["netA", "netB"], 9);
  const ask = (name: string, asker = "10.101.0.9") => {
    const answer = answerQuestion({ name, type: "A" }, nameTable(table), asker, () => 0);
    if (answer.type === "forward") return "forward";
    const found = answer.records.map(({ data }) => data).sort();
    return found.join(" ") || answer.code;
  };
  return { service, task, ask, legs };
}

describe("hostnames", () => {
  test("resolve once the task is ready or awaits its ports, as do the lists of tasks", () => {
    const { service, task, ask } = world();
    service("shop_db", "netB");
    task("shop_db.1", ["netB"], 11, { hostnames: ["Ready", "any"] });
    const starting = { isReady: false, hostnames: ["awaiting", "any"] };
    task("shop_db.2", ["netB"], 12, { ...starting, isAwaitingPorts: true });
    task("shop_db.3", ["netB"], 13, { isReady: false, hostnames: ["unready", "any"] });
    expect(ask("ready")).toBe("10.102.0.11");
    expect(ask("awaiting.netB")).toBe("10.102.0.12");
    expect(ask("unready")).toBe("forward");
    for (const name of ["any", "db", "tasks.db", "tasks.shop_db"]) {
      expect(ask(name)).toBe("10.102.0.11 10.102.0.12");
    }
  });

  test("do not bypass the VIP of a service with the same name", () => {
    const { service, task, ask, legs } = world();
    service("shop_db", "netB", { mode: "vip", virtualIps: legs(["netB"], 2) });
    task("shop_db.1", ["netB"], 11, { hostnames: ["db"] });
    expect(ask("db")).toBe("10.102.0.2");
  });

  test("do not hide a LAN host from other networks", () => {
    const { task, ask } = world();
    task("shop_exporter.1", ["netB"], 11, { hostnames: ["h2"] });
    expect(ask("h2", "10.101.0.200")).toBe("forward");
  });
});

test("a stopped standalone container is removed from a shared alias", () => {
  const { task, ask } = world();
  task("one", ["netB"], 11, { serviceId: "", name: "one", aliases: ["pool"] });
  task("two", ["netB"], 12, { serviceId: "", name: "two", aliases: ["pool"], isReady: false });
  expect(ask("pool")).toBe("10.102.0.11");
  expect(ask("two")).toBe("NXDOMAIN");
});

describe("slot names", () => {
  test("exist for each alias of a stateful service, before the task is ready", () => {
    const { service, task, ask } = world();
    service("shop_db", "netB", { isStateful: true }, ["sql"]);
    task("shop_db.1", ["netA", "netB"], 11, { isReady: false });
    task("shop_db.1", ["netB"], 12, { isReady: false, isOutOfSlot: true });
    task("shop_db.11", ["netB"], 13);
    expect(ask("shop_db-1")).toBe("10.101.0.11");
    for (const name of ["db-1", "sql-1", "db-1.netB"]) expect(ask(name)).toBe("10.102.0.11");
    expect(ask("db-2")).toBe("NXDOMAIN");
    expect(ask("app-1")).toBe("forward");
  });
});

describe("a name that two stacks share", () => {
  test.each(["netA", "netB"] as const)(
    "resolves to the client's own stack, with the other stack on %s",
    (net) => {
      const { service, task, ask } = world();
      service("blog_db", net);
      task("blog_db.1", [net], 21);
      expect(ask("db")).toBe(`${SUBNETS[net]}.21`);
      service("shop_db", "netB");
      // A database that is down must not be replaced by another stack's.
      expect(ask("db")).toBe("NXDOMAIN");
      task("shop_db.1", ["netB"], 11);
      for (const name of ["db", "tasks.db"]) expect(ask(name)).toBe("10.102.0.11");
      expect(ask("blog_db")).toBe(`${SUBNETS[net]}.21`);
    },
  );

  test("resolves to both if both stacks declare it as an alias on one network", () => {
    const { service, task, ask } = world();
    service("blog_search", "netB", {}, ["pool"]);
    service("shop_search", "netB", {}, ["pool"]);
    task("blog_search.1", ["netB"], 21);
    task("shop_search.1", ["netB"], 11);
    for (const name of ["pool", "tasks.pool"]) expect(ask(name)).toBe("10.102.0.11 10.102.0.21");
  });
});
