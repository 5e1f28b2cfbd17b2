import { expect, test } from "bun:test";
import { parseBody } from "../../../../agent/specs/request/body.ts";
import { initSchema, joinSchema } from "../../../../agent/specs/request/swarm-schema.ts";
import { serviceSpecSchema } from "../../../../agent/specs/request/spec-schema.ts";

const parse = (spec: object) => parseBody(JSON.stringify(spec), serviceSpecSchema);
const containerOf = (ContainerSpec: object) =>
  parse({ TaskTemplate: { ContainerSpec } }).TaskTemplate.ContainerSpec;

test("enums that Swarm reads in any letter case are stored in lower case", () => {
  const Ports = [{ Protocol: "TCP", PublishMode: "Host", TargetPort: 80 }, { TargetPort: 81 }];
  expect(parse({ EndpointSpec: { Ports } }).EndpointSpec?.Ports).toStrictEqual([
    { Protocol: "tcp", PublishMode: "host", TargetPort: 80 },
    { TargetPort: 81 },
  ]);
  const Mounts = [{ Type: "BIND", BindOptions: { Propagation: "RSlave" } }];
  expect(containerOf({ Mounts })?.Mounts).toStrictEqual([
    { Type: "bind", BindOptions: { Propagation: "rslave" } },
  ]);
  expect(parseBody('{"Availability": "Drain"}', initSchema).Availability).toBe("drain");
  expect(parseBody('{"Availability": "PAUSE"}', joinSchema).Availability).toBe("pause");
});

test("an unknown value is quoted as it was given", () => {
  expect(() => parse({ EndpointSpec: { Ports: [{ Protocol: "QUIC" }] } })).toThrow(
    'invalid port protocol "QUIC"',
  );
});

test("the fields of Privileges are read in any letter case", () => {
  const privileges = { noNewPrivileges: true, selinuxcontext: { type: "web_t" } };
  expect(containerOf({ privileges })?.Privileges).toStrictEqual({
    NoNewPrivileges: true,
    SELinuxContext: { Type: "web_t" },
  });
});
