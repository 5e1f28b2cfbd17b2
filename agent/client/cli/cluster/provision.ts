/** Implements `shoal cluster create` and `shoal node add` (../../provision/DESIGN.md). */
import { ClusterError } from "../../../../core/errors.ts";
import { plural } from "../../../../core/text.ts";
import { renderReport } from "../../../features/monitoring/doctor/render.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { ingressRequestSchema, mergeSettings } from "../../../features/ingress/routes/settings.ts";
import type { ApiClient } from "../../api-client.ts";
import { addressOf } from "../../endpoint.ts";
import { readKnownClusters, saveKnownCluster, withHosts } from "../../known-managers.ts";
import { createProgress } from "../../progress.ts";
import { applyPlan, checkNetwork, grantSocketAccess } from "../../provision/apply.ts";
import { readNodes, readSwarm } from "../../provision/cluster.ts";
import { useContext } from "../../provision/context.ts";
import { makePlan, type Plan } from "../../provision/plan.ts";
import {
  type AddFlags,
  type CreateFlags,
  parseAdd,
  parseCreate,
  type Request,
  type RestoreSource,
} from "../../provision/request.ts";
import { EXIT_CODES } from "../common/exit-codes.ts";
import { type EnableFlags, enableIngress, ingressRequestOf } from "../ingress/ingress.ts";
import { print, printError, printJson } from "../common/print.ts";
import { accessOf, readKeys, type RepositoryFlags } from "../volumes/state-backups.ts";
import { recoverCluster } from "./recover.ts";
import { planJson, planText, problemsText } from "./provision-text.ts";

type OutputFlags = { dryRun?: boolean; json?: boolean };
type IngressFlags = Pick<EnableFlags, "acmeEmail" | "acmeDirectory" | "acmeCa"> & {
  ingressImage?: string;
};
type RestoreFlags = Omit<RepositoryFlags, "repository"> & {
  restore?: string;
  snapshot?: string;
  rehearse?: boolean;
  withoutData?: string[];
};
export type ClusterCreateFlags = CreateFlags & IngressFlags & RestoreFlags & OutputFlags;
export type NodeAddFlags = AddFlags & OutputFlags;

const REPEAT = "Fix the cause and run the same command again; it continues where it stopped.";
const INGRESS_TIMEOUT_S = "300";
/** After a longer installation, the repositories are listed again, because the former hosts may still be saving. */
const LISTING_AGE_MS_MAX = 120_000;

/** @throws {ClusterError} if a check or a step fails. */
export async function createCluster(hosts: string[], flags: ClusterCreateFlags): Promise<void> {
  const ingress = parseIngressFlags(flags);
  const restore = parseRestoreFlags(flags);
  const request = parseCreate(hosts, flags, ingress !== undefined);
  const plan = await showPlan({ ...request, ...(restore && { restore }) }, flags);
  if (flags.dryRun) return;
  const plannedAtMs = performance.now();
  const manager = await formCluster(plan);
  if (restore) {
    await resumable(async () => {
      await selectContext(plan);
    });
    const { repository: Repository, image } = restore.access;
    const repository = { Repository, ...readKeys({ ...flags, repository: Repository }) };
    // Only the services need the overlay networks, so the restores begin during the check.
    const checked = resumable(() => requireHealthyNetwork(manager, { isRecovery: true }));
    checked.catch(() => {});
    const isFresh = performance.now() - plannedAtMs < LISTING_AGE_MS_MAX;
    const listings = isFresh ? plan.recovery?.listings : undefined;
    return recoverCluster(manager, { ...flags, repository, image, listings }, checked);
  }
  await resumable(async () => {
    // The context comes first, because the user needs it to investigate a failure of the later steps.
    const isSelected = await selectContext(plan);
    await requireHealthyNetwork(manager);
    if (ingress) await enableIngress(manager, ingress);
    const next = isSelected ? ' Next, run "shoal deploy" in a directory with a Compose file.' : "";
    print(`\nThe cluster is ready.${next}`);
  });
}

/** @throws {ClusterError} if a check or a step fails. */
export async function addNodes(
  api: ApiClient,
  hosts: string[],
  flags: NodeAddFlags,
): Promise<void> {
  const plan = await showPlan(parseAdd(hosts, flags), flags, api);
  if (flags.dryRun) return;
  const downIds = (await readNodes(api)).flatMap((it) => (it.Status.State === "down" ? it.ID : []));
  const manager = await formCluster(plan);
  await resumable(() => requireHealthyNetwork(manager, { downIds }));
}

function parseRestoreFlags(flags: RestoreFlags): RestoreSource | undefined {
  const { restore: repository, snapshot, rehearse, withoutData, image } = flags;
  if (repository !== undefined) {
    const access = accessOf({ ...flags, repository }, "restore");
    return { access, snapshot, isRehearsal: rehearse === true, withoutData: withoutData ?? [] };
  }
  const { passwordFile, credentialsFile } = flags;
  if (
    (snapshot ?? rehearse ?? withoutData ?? image ?? passwordFile ?? credentialsFile) === undefined
  )
    return undefined;
  throw new ClusterError(
    "invalid-argument",
    "--snapshot, --rehearse, --without-data, --password-file, --credentials-file and --image require --restore",
  );
}

/** Validates the options now, because the cluster would reject them only after every host has been changed. */
function parseIngressFlags(flags: IngressFlags): EnableFlags | undefined {
  const { acmeEmail, acmeDirectory, acmeCa, ingressImage: image } = flags;
  if (acmeEmail === undefined) {
    if ((acmeDirectory ?? acmeCa ?? image) === undefined) return undefined;
    throw new ClusterError(
      "invalid-argument",
      "--acme-directory, --acme-ca and --ingress-image require --acme-email",
    );
  }
  const ingress = {
    acmeEmail,
    ...(acmeDirectory !== undefined && { acmeDirectory }),
    ...(acmeCa !== undefined && { acmeCa }),
    ...(image !== undefined && { image }),
    timeout: INGRESS_TIMEOUT_S,
  };
  mergeSettings(checkShape(ingressRequestOf(ingress), ingressRequestSchema));
  return ingress;
}

async function showPlan(request: Request, flags: OutputFlags, api?: ApiClient): Promise<Plan> {
  const count = request.hosts.length;
  if (!flags.json) print(`Checking ${plural(count, "host")}`);
  const hasTerminal = process.stdin.isTTY && process.stderr.isTTY;
  const plan = await makePlan(request, {
    ...(api && { api }),
    env: process.env,
    hasTerminal,
    isDryRun: flags.dryRun === true,
  });
  if (flags.json) {
    printJson(planJson(plan));
    if (plan.problems.length > 0) process.exitCode = EXIT_CODES.failed;
    return plan;
  }
  if (plan.problems.length > 0) {
    throw new ClusterError(
      "failed-precondition",
      `\nNo host was changed. Fix these problems first:\n${problemsText(plan)}`,
    );
  }
  print(`\n${planText(plan)}\n`);
  return plan;
}

async function formCluster(plan: Plan): Promise<ApiClient> {
  const progress = createProgress();
  const manager = await applyPlan(plan, progress);
  progress.end();
  if (!manager) throw new ClusterError("failed-precondition", `\n${problemsText(plan)}\n${REPEAT}`);
  await resumable(() => rememberHosts(plan, manager));
  return manager;
}

/** The names that the user has given may work where the nodes' own addresses do not. A worker may be promoted later. */
async function rememberHosts({ nodes, cluster, context }: Plan, manager: ApiClient): Promise<void> {
  const clusterId = (cluster?.swarm ?? (await readSwarm(manager))).ID;
  const hosts = nodes.flatMap(({ nodeId, target, role }) =>
    nodeId === undefined
      ? []
      : { nodeId, address: addressOf(target), isManager: role === "manager", isGiven: true },
  );
  const known = readKnownClusters(process.env).find((it) =>
    it.hosts.some(
      ({ nodeId, address }) =>
        address.startsWith("ssh:") && cluster?.nodes.some(({ ID }) => ID === nodeId),
    ),
  );
  if (known ?? context)
    saveKnownCluster(withHosts(known ?? { clusterId, hosts: [] }, hosts), process.env);
}

async function resumable(run: () => Promise<void>): Promise<void> {
  try {
    await run();
  } catch (cause) {
    if (!(cause instanceof ClusterError)) throw cause;
    throw new ClusterError(
      cause.code,
      `${cause.message}\nThe hosts have joined the cluster. ${REPEAT}`,
      { cause },
    );
  }
}

/** Returns true if later commands will use the cluster. */
async function selectContext({ context }: Plan): Promise<boolean> {
  if (!context) return false;
  const { name, newMembers } = context;
  for (const host of newMembers) {
    const hasAccess = await grantSocketAccess(host);
    print(`Added user ${host.user} to the group docker on ${host.facts.hostname}.`);
    if (!hasAccess) {
      printError(
        `warning: a new login to ${host.name} cannot use shoal's socket yet. If you share SSH connections (ControlMaster), close the old one with "ssh -O exit"`,
      );
    }
  }
  const previous = useContext(context, process.env);
  print(
    previous === name
      ? `The current Docker context is ${name}.`
      : `The current Docker context is now ${name}, so shoal and docker use this cluster. To switch back: docker context use ${previous}`,
  );
  const overriding = ["DOCKER_HOST", "DOCKER_CONTEXT"].find(
    (variable) => ![undefined, "", name, context.address].includes(process.env[variable]),
  );
  if (overriding)
    printError(`warning: ${overriding} overrides the context. Unset it, or pass --context ${name}`);
  return overriding === undefined;
}

async function requireHealthyNetwork(
  manager: ApiClient,
  options: Parameters<typeof checkNetwork>[1] = {},
): Promise<void> {
  const report = await checkNetwork(manager, options);
  const notOk = (findings: typeof report.cluster) =>
    findings.filter(({ severity }) => severity !== "ok");
  const nodes = report.nodes
    .map((node) => ({ ...node, findings: notOk(node.findings) }))
    .filter(({ findings }) => findings.length > 0);
  const text = renderReport({ ...report, cluster: notOk(report.cluster), nodes });
  print(`shoal net doctor:${text.includes("\n") ? "\n" : " "}${text}`);
  if (report.errors > 0)
    throw new ClusterError("failed-precondition", "The network check found errors.");
}
