/** The labels, container options and metrics of the releases still work. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import {
  CLUSTER_ID_LABEL,
  LOCAL_CONFIG_LABEL,
  TASK_ID_LABEL,
} from "../../../agent/platform/host/engine-labels.ts";
import { STACK_ID_LABEL } from "../../../core/objects/stack.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { LABELS } from "../../../scripts/reference/labels.ts";
import { exportedMetrics } from "../../../scripts/reference/metrics.ts";
import { NET1_ID, NODE_ID } from "../api/fake-ports.ts";
import { type ApiLab, asObject, createLab } from "../api/lab.ts";
import { NODE_LABEL_LEVELS, RECORDED } from "./recorded.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

function parseLabel(text: string): Record<string, string> {
  const equals = text.indexOf("=");
  return { [text.slice(0, equals)]: text.slice(equals + 1) };
}

/** The labels that the other labels with this prefix require. */
const REQUIRED_LABELS: Record<string, Record<string, string>> = {
  "shoal.backup.": {
    "shoal.backup.repository": "s3:https://s3.example.com/backups",
    "shoal.backup.password-secret": "password",
    "shoal.backup.credentials-secret": "s3",
    "shoal.backup.schedule": "@daily",
  },
  "shoal.image-cleanup.": { "shoal.image-cleanup.high": "90" },
  "shoal.ingress.": { "shoal.ingress.host": "example.com" },
};

function withRequiredLabels(label: string): Record<string, string> {
  const [, required] =
    Object.entries(REQUIRED_LABELS).find(([prefix]) => label.startsWith(prefix)) ?? [];
  return { ...required, ...parseLabel(label) };
}

/** Creates a service with this label, plus the settings that some labels require. */
async function createWithLabel(label: string): Promise<string> {
  const isBackedUp = label.startsWith("shoal.backup.");
  for (const Name of isBackedUp ? ["password", "s3"] : []) {
    await lab.call("POST", "/secrets/create", {
      Name,
      Data: btoa("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b"),
    });
  }
  const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
  const isJob = label.startsWith("shoal.schedule");
  const hasNetwork = !label.startsWith("shoal.network=");
  return lab.createService({
    Labels: {
      ...(isJob ? { "shoal.schedule": "@daily" } : {}),
      ...(label.startsWith("shoal.stateful") ? { "shoal.stateful": "true" } : {}),
      ...withRequiredLabels(label),
    },
    Mode: isJob ? { ReplicatedJob: {} } : { Replicated: { Replicas: 1 } },
    template: {
      ...(isBackedUp && { ContainerSpec: { Image: "app:1", Mounts } }),
      Resources: { Limits: { MemoryBytes: 64 * 2 ** 20 } },
      Networks: hasNetwork ? [{ Target: NET1_ID }] : [],
    },
    EndpointSpec: label.startsWith("shoal.publish")
      ? { Ports: [{ TargetPort: 80, PublishedPort: 8080 }] }
      : {},
  });
}

const storedSpec = (id: string) => (lab.ports.rows.service(id) ?? expect.unreachable()).spec;

// The API rejects unknown shoal.* service labels, so an accepted label is a known label.
describe("service labels", () => {
  test.each(RECORDED.serviceLabels)("%s is accepted", async (label) => {
    expect(storedSpec(await createWithLabel(label)).Labels).toMatchObject(parseLabel(label));
  });

  test.each(Object.entries(RECORDED.containerOptions))("%s is set by %s", async (field, label) => {
    const { ContainerSpec } = storedSpec(await createWithLabel(label)).TaskTemplate;
    expect(Object.keys(asObject(ContainerSpec.EngineOptions))).toEqual([field]);
  });

  test("control: an unknown label is rejected", async () => {
    expect(await createWithLabel("shoal.removed=1").catch(String)).toContain("shoal.removed");
  });
});

// Nodes accept any label. However, shoal's own node labels need a feature level, which shows that they are known.
describe("node labels", () => {
  async function setLabel(label: string): Promise<boolean> {
    const { version, spec } = lab.ports.rows.node(NODE_ID) ?? expect.unreachable();
    const body = { ...spec, Labels: withRequiredLabels(label) };
    const response = await lab.call("POST", `/nodes/${NODE_ID}/update?version=${version}`, body);
    return response.status === 200;
  }

  function setFeatureLevel(level: number): void {
    lab.ports.put("cluster", { ...(lab.ports.rows.cluster() ?? expect.unreachable()), level });
  }

  const isLevelFree = (label: string) => label.startsWith("shoal.shutdown-wait=");

  test.each(RECORDED.nodeLabels.filter(isLevelFree))(
    "%s needs no level, but is validated",
    async (label) => {
      expect(await setLabel(`${label}?`)).toBe(false);
      expect(await setLabel(label)).toBe(true);
    },
  );

  test.each(NODE_LABEL_LEVELS.filter(([label]) => !isLevelFree(label)))(
    "%s is known and accepted",
    async (label, level) => {
      setFeatureLevel(level - 1);
      expect(await setLabel(label)).toBe(false);
      setFeatureLevel(level);
      expect(await setLabel(label)).toBe(true);
    },
  );

  test("control: an unknown label does not need a feature level", async () => {
    setFeatureLevel(1);
    expect(await setLabel("shoal.removed=1")).toBe(true);
  });
});

test("the labels that shoal sets keep their names", () => {
  const labels = [
    CLUSTER_ID_LABEL,
    LOCAL_CONFIG_LABEL,
    NETWORK_ID_LABEL,
    STACK_ID_LABEL,
    TASK_ID_LABEL,
  ];
  // The labels of 0.2.0 come first.
  expect<string[]>(labels).toEqual(RECORDED.internalLabels.slice(0, labels.length));
  // test/scripts/reference.test.ts checks that LABELS lists exactly the labels in the product's source.
  expect(RECORDED.internalLabels.filter((label) => !(label in LABELS))).toEqual([]);
});

test.each(Object.entries(RECORDED.metrics))("metric %s keeps its type and labels", (name, old) => {
  expect(exportedMetrics().find((metric) => metric.name === name)).toMatchObject(old);
});
