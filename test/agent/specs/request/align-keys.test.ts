import { describe, expect, test } from "bun:test";
import { alignKeys } from "../../../../agent/specs/request/align-keys.ts";
import { parseBody } from "../../../../agent/specs/request/body.ts";
import {
  networkCreateSchema,
  serviceSpecSchema,
} from "../../../../agent/specs/request/spec-schema.ts";

describe("alignKeys()", () => {
  test("spells fields as the schema does, at every depth", () => {
    const given = {
      name: "web",
      taskTEMPLATE: { containerspec: { image: "a", mounts: [{ type: "tmpfs", target: "/a" }] } },
      endpointspec: { ports: [{ targetport: 80 }] },
    };
    expect(alignKeys(given, serviceSpecSchema)).toEqual({
      Name: "web",
      TaskTemplate: { ContainerSpec: { Image: "a", Mounts: [{ Type: "tmpfs", Target: "/a" }] } },
      EndpointSpec: { Ports: [{ TargetPort: 80 }] },
    });
  });

  test("does not change map keys or unknown fields", () => {
    const given = { Labels: { name: "x", NAME: "y" }, nosuch: { name: 1 } };
    expect(alignKeys(given, serviceSpecSchema)).toEqual(given);
  });

  test("prefers an exact match over a case variant", () => {
    expect(alignKeys({ name: "a", Name: "b" }, networkCreateSchema)).toEqual({
      name: "a",
      Name: "b",
    });
    expect(parseBody('{"name":"a","Name":"b"}', networkCreateSchema).Name).toBe("b");
  });

  test("passes values of the wrong type on to the schema", () => {
    expect(alignKeys("text", serviceSpecSchema)).toBe("text");
    expect(alignKeys({ Labels: [1] }, serviceSpecSchema)).toEqual({ Labels: [1] });
  });
});
