import { describe, expect, test } from "bun:test";
import { parseAddress6 } from "../../../core/store/cidr6.ts";
import { answerQuestion, type DnsAnswer, LIST_TTL_S } from "../../../net/dns/answer.ts";
import { applyAssignments, emptyTable, type MeshTable } from "../../../net/endpoints/table.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { nameTable } from "../endpoints/build-name-table.ts";
import { labItems6 } from "../mesh/ipv6-lab.ts";
import { labEndpoint, labService, labTable, networkId } from "../mesh/lab-state.ts";

const random = () => seededRandom(7).next();
const A1 = "10.101.0.11";
const B1 = "10.102.0.11";
const AB2 = "10.102.0.12";

function ask(table: MeshTable, asker: string, name: string, type = "A"): DnsAnswer {
  return answerQuestion({ name, type }, nameTable(table), asker, random);
}
/** Returns the records' data, or `NXDOMAIN`, `none` or `forward`. */
function seen(table: MeshTable, asker: string, name: string, type = "A"): string {
  const answer = ask(table, asker, name, type);
  if (answer.type === "forward") return "forward";
  if (answer.code === "NXDOMAIN") return "NXDOMAIN";
  const data = answer.records.map((record) => record.data);
  data.sort();
  return data.join(" ") || "none";
}

describe("answerQuestion", () => {
  const table = labTable(1);

  test("a service resolves to its virtual IP, and tasks.NAME to its ready tasks", () => {
    expect(seen(table, A1, "web")).toBe("10.101.0.2");
    expect(seen(table, A1, "tasks.web")).toBe("10.101.0.21 10.101.0.22 10.101.0.23");
    const drained = labTable(1);
    const web2 = { name: "web2", service: "web", node: 2, legs: { netA: "10.101.0.22" } };
    drained.endpoints.set("endpoint/task-web2", labEndpoint(web2, false));
    expect(seen(drained, A1, "tasks.web")).toBe("10.101.0.21 10.101.0.23");
    // A task's own name also resolves while it starts or stops.
    expect(seen(drained, A1, "web.1.web2")).toBe("10.101.0.22");
  });

  test("a client sees only the names on its networks", () => {
    expect(seen(table, A1, "far")).toBe("10.101.0.3");
    expect(seen(table, B1, "far")).toBe("10.102.0.3");
    expect(seen(table, B1, "web")).toBe("NXDOMAIN");
    expect(seen(table, A1, "solo")).toBe("NXDOMAIN");
    // For a client on two networks, the first by name wins. A suffix selects the other.
    expect(seen(table, AB2, "far")).toBe("10.101.0.3");
    expect(seen(table, AB2, "far.netB")).toBe("10.102.0.3");
    expect(seen(table, A1, "far.netB")).toBe("forward");
  });

  test("a standalone container sees the network that contains its address", () => {
    expect(seen(table, "10.101.0.200", "web")).toBe("10.101.0.2");
    expect(seen(table, "192.0.2.1", "web")).toBe("NXDOMAIN");
    expect(seen(table, "not an address", "web")).toBe("NXDOMAIN");
  });

  test("ignores case and a trailing dot, and preserves the case in the answer", () => {
    const answer = ask(table, A1, "WeB");
    expect(answer.type === "reply" && answer.records[0]?.name).toBe("WeB");
    expect(seen(table, A1, "web.")).toBe("10.101.0.2");
  });

  test("returns no data for other record types and forwards unknown single labels", () => {
    for (const type of ["AAAA", "TXT", "MX", "SRV"]) {
      expect(seen(table, A1, "web", type)).toBe("none");
    }
    expect(seen(table, A1, "nothing", "AAAA")).toBe("forward");
    expect(seen(table, A1, "tasks.nothing")).toBe("NXDOMAIN");
    expect(seen(table, A1, "example.com")).toBe("forward");
    expect(seen(table, A1, "", "NS")).toBe("forward");
  });

  test("dnsrr returns the ready tasks shuffled, with a short TTL", () => {
    const rr = labTable(1);
    rr.services.set("service/web", { ...labService("web"), mode: "dnsrr", virtualIps: [] });
    rr.services.delete("service/service-web");
    expect(seen(rr, A1, "web")).toBe("10.101.0.21 10.101.0.22 10.101.0.23");
    const names = nameTable(rr);
    const generator = seededRandom(1);
    const firsts = new Set<string | undefined>();
    for (let turn = 0; turn < 50; turn += 1) {
      const answer = answerQuestion({ name: "web", type: "A" }, names, A1, () => generator.next());
      if (answer.type !== "reply") throw new Error("not ours");
      firsts.add(answer.records[0]?.data);
      expect(answer.records.every((record) => record.ttlS === LIST_TTL_S)).toBeTrue();
    }
    expect(firsts.size).toBe(3);
    for (const endpoint of rr.endpoints.values()) endpoint.isReady = false;
    // NXDOMAIN rather than an empty answer, which c-ares would cache.
    expect(seen(rr, A1, "web")).toBe("NXDOMAIN");
    expect(seen(rr, A1, "tasks.web", "AAAA")).toBe("NXDOMAIN");
    expect(seen(rr, B1, "web")).toBe("NXDOMAIN");
  });

  test("aliases resolve on their network, and a shared alias returns both services", () => {
    const aliased = labTable(1);
    for (const [name, names] of [
      ["web", ["www", "shared"]],
      ["far", ["shared"]],
    ] as const) {
      aliased.services.set(`service/service-${name}`, {
        ...labService(name),
        aliases: [{ networkId: networkId("netA"), names: [...names] }],
      });
    }
    expect(seen(aliased, A1, "www")).toBe("10.101.0.2");
    expect(seen(aliased, A1, "shared")).toBe("10.101.0.2 10.101.0.3");
    expect(seen(aliased, B1, "shared")).toBe("NXDOMAIN");
  });

  test("reverse lookups succeed only on the client's networks", () => {
    const pointer = (address: string) => `${address.split(".").reverse().join(".")}.in-addr.arpa`;
    expect(seen(table, A1, pointer("10.101.0.23"), "PTR")).toBe("web.1.web3.neta");
    expect(seen(table, A1, pointer("10.101.0.2"), "PTR")).toBe("web.neta");
    expect(seen(table, A1, pointer("10.101.0.99"), "PTR")).toBe("NXDOMAIN");
    expect(seen(table, A1, pointer("10.102.0.33"), "PTR")).toBe("NXDOMAIN");
    expect(seen(table, A1, pointer("10.101.0.23"), "A")).toBe("none");
    expect(seen(table, A1, pointer("192.0.2.1"), "PTR")).toBe("forward");
    expect(seen(table, A1, "x.in-addr.arpa", "PTR")).toBe("forward");
  });
});

describe("IPv6", () => {
  const table = emptyTable();
  applyAssignments(table, { isComplete: true, put: labItems6(1), removed: [] });

  test("services and tasks have AAAA records on IPv6 networks", () => {
    expect(seen(table, A1, "web", "AAAA")).toBe("fd00:101::2");
    expect(seen(table, A1, "tasks.web", "AAAA")).toBe("fd00:101::15 fd00:101::16 fd00:101::17");
    expect(seen(table, A1, "web.1.web3", "AAAA")).toBe("fd00:101::17");
    expect(seen(table, A1, "web", "A")).toBe("10.101.0.2");
    expect(seen(table, A1, "web", "ANY")).toBe("10.101.0.2 fd00:101::2");
  });

  test("a name without IPv6 has no data, and a name on another network is NXDOMAIN", () => {
    expect(seen(labTable(1), A1, "web", "AAAA")).toBe("none");
    expect(seen(table, "10.105.0.11", "pubonly.1.po1", "AAAA")).toBe("none");
    expect(seen(table, B1, "web", "AAAA")).toBe("NXDOMAIN");
  });

  test("identifies a client by its IPv4 or IPv6 address", () => {
    expect(seen(table, "fd00:101::b", "web", "AAAA")).toBe("fd00:101::2");
    expect(seen(table, "fd00:102::b", "web", "AAAA")).toBe("NXDOMAIN");
    // A standalone container.
    expect(seen(table, "fd00:101::99", "web")).toBe("10.101.0.2");
    expect(seen(table, "fd99::1", "web")).toBe("NXDOMAIN");
  });

  const pointer = (address: string) => {
    const digits = (parseAddress6(address) ?? 0n).toString(16).padStart(32, "0");
    return `${digits.split("").reverse().join(".")}.ip6.arpa`;
  };
  test("reverse lookups succeed only on the client's networks", () => {
    expect(seen(table, A1, pointer("fd00:101::2"), "PTR")).toBe("web.neta");
    expect(seen(table, A1, pointer("fd00:101::17").toUpperCase(), "PTR")).toBe("web.1.web3.neta");
    expect(seen(table, A1, pointer("fd00:101::99"), "PTR")).toBe("NXDOMAIN");
    expect(seen(table, A1, pointer("fd00:102::21"), "PTR")).toBe("NXDOMAIN");
    expect(seen(table, A1, pointer("2001:db8::1"), "PTR")).toBe("forward");
    expect(seen(table, A1, "1.0.ip6.arpa", "PTR")).toBe("forward");
    expect(seen(table, A1, "x.ip6.arpa", "PTR")).toBe("forward");
  });
});
