/** Tests of authorization decisions that depend on more than the route. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { checkVolumeOwner } from "../../../agent/runtime/reconciler/volume-owner.ts";
import {
  type AuthzCluster,
  FOREIGN,
  labelsOf,
  STACK,
  stackBody,
  startAuthzCluster,
} from "./authz-cluster.ts";
import { makeTask } from "./fake-ports.ts";
import { serviceSpec } from "./lab.ts";
import { findHostPrivilege } from "../../../agent/specs/validate/host-privileges.ts";

let authz: AuthzCluster;
beforeAll(async () => {
  authz = await startAuthzCluster();
});
afterAll(() => authz.stop());

const ask = async (...args: Parameters<AuthzCluster["call"]>) => {
  const { status, text } = await authz.call(...args);
  return `${status} ${text}`;
};
const shopSpec = (set: Record<string, unknown>) =>
  serviceSpec({ Name: "shop_new", Labels: labelsOf("shop"), ...set });
const create = (set: Record<string, unknown>) =>
  ask("steer-shop", "POST", "/services/create", shopSpec(set));
const update = (user: string, spec: Record<string, unknown>, query = "") => {
  const { id, version } = authz.cluster.ports.rows.serviceByName(String(spec["Name"])) ?? {};
  return ask(user, "POST", `/services/${id}/update?version=${version}${query}`, spec);
};
const asAdmin = (spec: Record<string, unknown>) =>
  authz.applying(async () => {
    const exists = authz.cluster.ports.rows.serviceByName(String(spec["Name"]));
    const reply = await (exists
      ? update("all", spec)
      : ask("all", "POST", "/services/create", spec));
    expect(reply).toStartWith("20");
  });
const volume = (Source: string, stack?: string) => ({
  Type: "volume",
  Source,
  Target: `/${Source.replace(/\W/g, "")}`,
  ...(stack === undefined ? {} : { VolumeOptions: { Labels: { [STACK]: stack } } }),
});
const mounting = (...Mounts: object[]) => ({ container: { Mounts } });

describe("volumes", () => {
  test("a stack cannot mount the volume of a stack whose name extends its own", async () => {
    const file = (name: string) =>
      stackBody(
        `{services: {app: {image: "app:1", volumes: ["${name}:/d"]}}, volumes: {${name}: {}}}`,
      );
    expect(await ask("steer-shop", "PUT", "/shoal/v1/stacks/shop", file("eu_data"))).toMatch(
      /^403 .*used by a service outside your stacks/,
    );
    expect(await ask("steer-shop", "PUT", "/shoal/v1/stacks/shop", file("db_data"))).toStartWith(
      "200",
    );
  });

  test.each([
    [volume("shop_eu_data"), "used by a service outside"],
    [volume("shop_eu_later", "shop"), "reserved for another stack"],
    [volume('shop_{{"eu"}}_data', "shop"), "used by a service outside"],
    [volume("shop_fresh"), "volume-label="],
    [volume("shop_fresh", "bank"), "not labelled as yours"],
    [volume("precious", "shop"), "starts with shop_"],
  ])("%j is rejected", async (mount, why) => {
    expect(await create(mounting(mount))).toContain(why);
  });

  test.each([
    [volume("shop_cased", "shop"), { source: "bank_data" }],
    [{ Type: "tmpfs", Target: "/t" }, { type: "bind" }],
  ])("%j is stored without %j, which the engine would prefer", async (mount, override) => {
    const Name = `shop_${mount.Type}`;
    await authz.applying(async () => {
      expect(await create({ Name, ...mounting({ ...mount, ...override }) })).toStartWith("201");
    });
    const { spec } = authz.cluster.ports.rows.serviceByName(Name) ?? expect.unreachable();
    const { ContainerSpec } = spec.TaskTemplate;
    expect(ContainerSpec.Mounts).toEqual([mount]);
    // Version 0.3.0 stored such a field for an admin.
    ContainerSpec.Mounts = [{ ...mount, ...override }];
    expect(findHostPrivilege(authz.cluster.ports.rows, spec.TaskTemplate)).toContain(
      `the unknown mount field ${Object.keys(override).join()}`,
    );
    ContainerSpec.Mounts = [mount];
  });

  test("a volume belongs to the service that mounts it, whatever its name", async () => {
    await asAdmin(
      serviceSpec({ Name: "ledger", Labels: labelsOf("bank"), ...mounting(volume("shop_ledger")) }),
    );
    expect(await create(mounting(volume("shop_ledger", "shop")))).toStartWith("403");
    const granted = { ...volume("records"), ReadOnly: true };
    await asAdmin(shopSpec({ Name: "db", ...mounting(granted) }));
    expect(await create(mounting(granted))).toStartWith("201");
    expect(await create(mounting(volume("records")))).toStartWith("403");
    expect(await create(mounting(volume("shop_db{{.Task.Slot}}", "shop")))).toStartWith("201");
  });

  test("a node rejects a volume that the other stack left behind, but not one shared on purpose", () => {
    const check = (Name: string, wanted: string, existing: string) => () =>
      checkVolumeOwner({ Name, Labels: labelsOf(wanted) }, labelsOf(existing));
    expect(check("shop_eu_data", "shop", "shop_eu")).toThrow("belongs to another stack");
    expect(check("shop_eu_data", "shop_eu", "shop")).toThrow("belongs to another stack");
    expect(check("shop_data", "shop", "shop")).not.toThrow();
    expect(check("shop_data", "shop", "loner")).not.toThrow();
    expect(check("shop_data", "bank", "shop")).not.toThrow();
    expect(check("shared", "bank", "shop")).not.toThrow();
  });
});

test.each(["services", "networks", "secrets", "configs"])(
  "%s cannot take another stack's names",
  async (kind) => {
    const named = (Name: string) => {
      const body =
        kind === "services"
          ? shopSpec({ Name })
          : {
              Name,
              Labels: labelsOf("shop"),
              Driver: kind === "networks" ? "overlay" : undefined,
              Data: "eA==",
            };
      return ask("steer-shop", "POST", `/${kind}/create`, body);
    };
    for (const name of ["bank_new", "Bank_new", "shop_eu_new"]) {
      expect(await named(name)).toMatch(/^403 .*reserved for another stack/);
    }
    for (const name of ["shop_new", "shop_europe", "banking"])
      expect(await named(name)).toStartWith("201");
  },
);

describe("the operator role", () => {
  test("scales a service whose lists the client has reordered", async () => {
    const Mounts = [volume("shop_d", "shop"), volume("shop_c", "shop")];
    const Ulimits = ["nproc", "nofile"].map((Name) => ({ Name, Soft: 9, Hard: 9 }));
    const Args = ["a", "b"];
    const spec = (container: object) =>
      shopSpec({ Name: "shop_sorted", container: { Mounts, Ulimits, Args, ...container } });
    await asAdmin(spec({}));
    const scaled = (container: object) =>
      update("run-shop", { ...spec(container), Mode: { Replicated: { Replicas: 3 } } });
    expect(
      await scaled({ Mounts: Mounts.toReversed(), Ulimits: Ulimits.toReversed() }),
    ).toStartWith("200");
    expect(await scaled({ Args: Args.toReversed() })).toContain("requires the deployer role");
    expect(await scaled({ Mounts: Mounts.slice(1) })).toContain("requires the deployer role");
  });

  const bind = { Type: "bind", Source: "/etc", Target: "/e" };
  test.each([
    ["bind", { Mounts: [bind] }, {}, "bind mount of /etc"],
    [
      "writable",
      { Mounts: [bind] },
      { Mounts: [{ ...bind, ReadOnly: true }] },
      "bind mount of /etc",
    ],
    [
      "capability",
      { Mounts: [bind], CapabilityAdd: ["CAP_SYS_ADMIN"] },
      { Mounts: [bind] },
      "CapabilityAdd",
    ],
    ["option", { Shoal: { PidMode: "host" } }, { Shoal: { ShmSize: 1_000_000 } }, "PidMode"],
  ])("cannot restore removed host access by a rollback: %s", async (name, before, after, why) => {
    const spec = (container: object) => shopSpec({ Name: `shop_${name}`, container });
    await asAdmin(spec(before));
    await asAdmin(spec(after));
    for (const user of ["run", "steer"]) {
      expect(await update(user, spec(after), "&rollback=previous")).toMatch(
        new RegExp(`^403 .*rolling back.*${why}`),
      );
      expect(await update(user, spec(before))).toStartWith("403");
    }
  });

  test("rolls back a service that keeps the host access it has", async () => {
    const spec = (Image: string) =>
      shopSpec({
        Name: "shop_bound",
        container: { Image, Mounts: [bind], CapabilityAdd: ["CAP_NET_ADMIN"] },
      });
    await asAdmin(spec("app:1"));
    await asAdmin(spec("app:2"));
    expect(await update("run-shop", spec("app:2"), "&rollback=previous")).toStartWith("200");
  });

  test("cannot restore another stack's network by a rollback", async () => {
    await asAdmin(
      shopSpec({ Name: "shop_guest", template: { Networks: [{ Target: "bank_net" }] } }),
    );
    await asAdmin(shopSpec({ Name: "shop_guest" }));
    const reply = await update("run-shop", shopSpec({ Name: "shop_guest" }), "&rollback=previous");
    expect(reply).toMatch(/^403 .*uses network <hidden>/);
  });
});

describe("a stack-scoped user learns nothing about other stacks", () => {
  test("from a port conflict", async () => {
    const reply = await create({
      EndpointSpec: { Ports: [{ TargetPort: 80, PublishedPort: 8002 }] },
    });
    expect(reply).toContain("port '8002' is already in use by service '<hidden>' (<hidden>)");
  });

  test("from the scheduler's explanation", async () => {
    const { ports } = authz.cluster;
    const port = {
      TargetPort: 80,
      PublishedPort: 9000,
      Protocol: "tcp",
      PublishMode: "host",
    } as const;
    const holder = ports.rows.task("bank_task");
    await asAdmin(shopSpec({ Name: "shop_waiting" }));
    const service = ports.rows.serviceByName("shop_waiting");
    if (!holder || !service) throw new Error("The fixture is incomplete");
    ports.put("task", { ...holder, ports: [port] });
    const { nodeId: _, ...pending } = makeTask(service, "waiting", {
      ports: [port],
      status: { state: "pending", atMs: 1, message: "" },
    });
    ports.put("task", pending);
    expect(await ask("look", "GET", "/shoal/v1/why/shop_waiting")).toContain("bank_web.1");
    const reply = await ask("look-shop", "GET", "/shoal/v1/why/shop_waiting");
    expect(reply).toContain("port 9000/tcp");
    expect(reply).not.toMatch(FOREIGN);
  });

  test("by guessing a secret's value", async () => {
    const guess = (Data: string) =>
      ask("steer-shop", "POST", "/secrets/bank_key/update?version=1", { Name: "bank_key", Data });
    expect(await guess("eA==")).toBe(await guess("eQ=="));
  });

  test("by depending on their services", async () => {
    const Labels = { ...labelsOf("shop"), "shoal.depends-on": "bank_web:started" };
    expect(await create({ Labels })).toMatch(/^403 .*depends on service bank_web/);
  });

  test("from the hint for a wrong container name", async () => {
    const exec = (name: string) => ask("steer-shop", "POST", `/containers/${name}/exec`, {});
    expect(await exec("shop_web")).toMatch(/^404 .*No such container: shop_web: .*shop_web\.1/);
    expect(await exec("bank_web")).toBe('404 {"message":"No such container: bank_web"}\n');
  });
});

test.each(["/containers/json", "/events", "/networks/bridge", "/networks/net1?verbose=true"])(
  "%s shows limited roles only the tasks in their scope",
  async (path) => {
    const seenBy = async (user: string) => {
      const reply = await ask(user, "GET", path);
      return ["shop_web", "bank_web", "bystander"].filter((name) => reply.includes(name));
    };
    expect(await seenBy("all")).toEqual(["shop_web", "bank_web", "bystander"]);
    expect(await seenBy("look")).toEqual(["shop_web", "bank_web"]);
    expect(await seenBy("look-shop")).toEqual(["shop_web"]);
  },
);

test("HEAD is checked like GET", async () => {
  const statusOf = async (name: string) =>
    (await authz.call("look", "HEAD", `/containers/${name}/json`)).status;
  expect([await statusOf("shop_web.1"), await statusOf("bystander")]).toEqual([200, 404]);
});

test("only a deployer reads the engine's log of a container with variables from secrets", async () => {
  const { ports } = authz.cluster;
  const task =
    ports.rows.tasks().find((it) => it.serviceName === "shop_web" && it.status.container) ??
    expect.unreachable();
  const path = `/containers/${task.status.container?.id}/logs?stdout=1&details=1`;
  expect(await ask("look", "GET", path)).toStartWith("200");
  const ContainerSpec = { ...task.spec.ContainerSpec, Env: ['KEY={{secret "key"}}'] };
  ports.put("task", { ...task, spec: { ...task.spec, ContainerSpec } });
  for (const user of ["look", "look-shop", "run"])
    expect(await ask(user, "GET", path)).toMatch(/^403 .*variables from secrets/);
  expect(await ask("steer-shop", "GET", path)).toStartWith("200");
});
