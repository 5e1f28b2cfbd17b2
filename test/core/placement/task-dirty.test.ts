import { describe, expect, test } from "bun:test";
import { isSameSpec, isTaskDirty } from "../../../core/placement/task-dirty.ts";
import { aNode, aService, aState, aTask } from "../../fixtures/cluster.ts";

describe("isSameSpec()", () => {
  const cases: [unknown, unknown, boolean][] = [
    [{ a: 1, b: [1, 2] }, { b: [1, 2], a: 1 }, true],
    [{ a: 1 }, { a: 2 }, false],
    [{ list: [1, 2] }, { list: [2, 1] }, false],
    [
      { Mounts: [{ Target: "/a" }, { Target: "/b" }] },
      { Mounts: [{ Target: "/b" }, { Target: "/a" }] },
      true,
    ],
    [
      { Mounts: [{ Target: "/a", Source: "x" }, { Target: "/b" }] },
      { Mounts: [{ Target: "/b", Source: "x" }, { Target: "/a" }] },
      false,
    ],
    [
      { Ulimits: [{ Name: "nproc" }, { Name: "core" }] },
      { Ulimits: [{ Name: "core" }, { Name: "nproc" }] },
      true,
    ],
    // Go clients send zero values for fields that were not set.
    [{}, { ForceUpdate: 0, Resources: {}, Env: [], Name: "", TTY: false, Labels: null }, true],
    [{ Resources: { Limits: {} } }, {}, true],
    [{ ForceUpdate: 1 }, {}, false],
    // A map entry counts even if its value is empty.
    [{ Labels: { a: "" } }, {}, false],
    [{ Labels: { a: "" } }, { Labels: { b: "" } }, false],
    [{ Labels: {}, Tmpfs: { "/run": "" } }, { Tmpfs: { "/run": "" } }, true],
    [{ Options: [["noexec"]] }, { Options: [["exec"]] }, false],
    // For these fields, the zero value differs from unset.
    [{ Delay: 0 }, {}, false],
    [{ Init: false }, {}, false],
    [{ a: [1] }, { a: { 0: 1 } }, false],
    [{ a: "1" }, { a: 1 }, false],
  ];
  for (const [a, b, isSame] of cases) {
    test(`${JSON.stringify(a)} and ${JSON.stringify(b)}: ${isSame}`, () => {
      expect(isSameSpec(a, b)).toBe(isSame);
      expect(isSameSpec(b, a)).toBe(isSame);
    });
  }
});

describe("isTaskDirty()", () => {
  const view = aState({ nodes: [aNode({ id: "n1" })] }).view;
  const before = aService("web", { replicas: 1, ports: [{ TargetPort: 80, PublishedPort: 8080 }] });
  const task = aTask(before, {
    nodeId: "n1",
    ports: [{ Protocol: "tcp", TargetPort: 80, PublishedPort: 8080, PublishMode: "ingress" }],
  });
  const changed = (change: (service: typeof before) => void) => {
    const after = structuredClone({ ...before, specVersion: 2 });
    change(after);
    return isTaskDirty(view, after, task);
  };

  test("is false for the same spec and for changes that need no new container", () => {
    expect(changed(() => {})).toBe(false);
    expect(
      changed((service) => {
        service.spec.TaskTemplate.ContainerSpec.PullOptions = { RegistryAuth: "x" };
        service.spec.TaskTemplate.Runtime = "container";
        service.spec.TaskTemplate.RestartPolicy = { Condition: "any", MaxAttempts: 0 };
        service.spec.EndpointSpec = {
          Mode: "dnsrr",
          Ports: service.spec.EndpointSpec?.Ports ?? [],
        };
        service.spec.TaskTemplate.Placement = { MaxReplicas: 2 };
      }),
    ).toBe(false);
  });

  test("is false when only a mount's consistency was removed", () => {
    const mount = { Type: "bind", Source: "/a", Target: "/b" } as const;
    const after = structuredClone({ ...before, specVersion: 2 });
    after.spec.TaskTemplate.ContainerSpec.Mounts = [mount];
    const old = structuredClone(task);
    old.spec.ContainerSpec.Mounts = [{ ...mount, Consistency: "cached" }];
    expect(isTaskDirty(view, after, old)).toBe(false);
  });

  test("is true for new credentials while the image is not pulled yet, or the pull failed", () => {
    const after = structuredClone({ ...before, specVersion: 2 });
    after.spec.TaskTemplate.ContainerSpec.PullOptions = { RegistryAuth: "x" };
    const states = ["pending", "preparing", "ready", "starting", "running", "rejected"] as const;
    const dirty = states.filter((state) =>
      isTaskDirty(view, after, { ...task, status: { ...task.status, state } }),
    );
    expect(dirty).toEqual(["pending", "preparing", "rejected"]);
  });

  test("is true for another image, other ports, a forced update, or a node that no longer fits", () => {
    const { Placement: _none, ...template } = before.spec.TaskTemplate;
    expect(changed((s) => (s.spec.TaskTemplate.ContainerSpec.Image = "busybox:2"))).toBe(true);
    expect(changed((s) => (s.spec.TaskTemplate = { ...template, ForceUpdate: 1 }))).toBe(true);
    expect(changed((s) => (s.spec.EndpointSpec = { Ports: [] }))).toBe(true);
    expect(
      changed((s) => (s.spec.EndpointSpec = { Ports: [{ TargetPort: 80, PublishedPort: 81 }] })),
    ).toBe(true);
    expect(
      changed((s) => (s.spec.TaskTemplate.Placement = { Constraints: ["node.id != n1"] })),
    ).toBe(true);
  });
});
