/**
 * Joins a cluster by exchanging the token for a certificate. Joining Raft and opening the first session continue in the
 * background if they outlast the request.
 */
import { hostname } from "node:os";
import { ClusterError, type ErrorCode } from "../../../core/errors.ts";
import { createKeyAndCsr } from "../../../net/pki/issue.ts";
import { checkNewCertificate } from "../../../net/pki/read.ts";
import { connectRpc, fetchRootCa } from "../../../net/rpc/client.ts";
import type { ManagerAddress, RpcMethods } from "../../../net/rpc/methods.ts";
import type { RpcHandlers } from "../../../net/rpc/server.ts";
import {
  addressTowards,
  chooseAddresses,
  withLocalDataPath,
  DEFAULT_RPC_PORT,
  formatHostPort,
  localInterfaces,
  type NodeAddresses,
  parseHostPort,
} from "../../platform/host/address.ts";
import { createEngine } from "../../platform/engine/client.ts";
import { checkEngineFirewall } from "../../platform/engine/firewall.ts";
import { readSwarmSettings } from "../../platform/engine/swarm.ts";
import { listenAddrBesideSwarm } from "../../platform/host/swarm-collisions.ts";
import { SWARM_SUBNETS_MAX } from "../../../net/rpc/limits.ts";
import { firstReport } from "../../features/volumes/inventory/reporter.ts";
import { type Certified, enterCluster } from "./enter.ts";
import { joinListener } from "./join-listen.ts";
import type { Lifecycle } from "./context.ts";
import { stayInRaft } from "./managing.ts";
import { startMemberSession } from "./member.ts";
import type { NodeHost } from "./node-host.ts";
import type { JoinRequest } from "./node-api.ts";
import { managerOf } from "./state.ts";

type Membership = RpcMethods["issue-certificate"];
type CertificateRequest = JoinRequest & Pick<Membership["params"], "swarm">;

/** Join timeout, as in Docker Swarm. After it the join continues in the background. */
const JOIN_TIMEOUT_MS = 20_000;
const RETRY_MS = 500;
const RPC_TIMEOUT_MS = 5_000;
const TRY_NEXT_MANAGER_CODES: ReadonlySet<ErrorCode> = new Set([
  "unavailable",
  "deadline",
  "busy",
  "not-leader",
]);

/**
 * Joins a cluster (`docker swarm join`).
 * @throws {ClusterError} if the join fails. If it times out, the code is `unavailable` and the join continues in the
 * background.
 */
export async function joinCluster(
  lifecycle: Lifecycle,
  host: NodeHost,
  request: JoinRequest,
): Promise<void> {
  if (request.RemoteAddrs.length === 0) {
    throw new ClusterError("invalid-argument", "at least 1 RemoteAddr is required to join");
  }
  const sourceAddress = request.AdvertiseAddr
    ? undefined
    : await addressTowards(request.RemoteAddrs);
  const swarm = await readSwarmSettings(createEngine(host.options.engineSocket));
  const listen = swarm && { ListenAddr: listenAddrBesideSwarm("join", swarm, request) };
  const chosen = chooseAddresses({ ...request, ...listen }, localInterfaces(), sourceAddress);
  const addresses = await withLocalDataPath(chosen, request);
  await checkEngineFirewall(host.options.engineSocket);
  const networking = swarm && {
    swarm: { dataPathPort: swarm.dataPathPort, subnets: swarm.subnets.slice(0, SWARM_SUBNETS_MAX) },
  };
  const member = await enterCluster(lifecycle, host, {
    addresses,
    certify: () => certify(lifecycle, host, { ...request, ...networking }, addresses),
  });
  await reportVolumes(lifecycle, host, member.identity.managers);
  const session = startMemberSession(lifecycle, member);
  const parts = managerOf(member);
  try {
    try {
      if (parts) {
        await member.raft.join(parts, JOIN_TIMEOUT_MS, () => managerOf(member) === parts);
      }
    } finally {
      stayInRaft(lifecycle, member);
    }
    await session.waitConnected(JOIN_TIMEOUT_MS);
  } catch (error) {
    lifecycle.log.warn(
      { err: String(error) },
      "Joining the cluster timed out; the attempt continues in the background",
    );
    const { blockingError: trouble } = lifecycle.now;
    throw new ClusterError(
      "unavailable",
      `Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the "docker info" command to see the current swarm status of your node.${trouble === undefined ? "" : ` ${trouble}`}`,
      { cause: error },
    );
  }
  const { nodeId, clusterId } = member.identity;
  lifecycle.log.info({ node: nodeId, cluster: clusterId }, "Joined the cluster");
}

/**
 * Sends the first volume report before the session opens. No task can be assigned to the node yet, so a host that was a
 * node before takes over its records before any task could miss its data or start on a stale copy.
 */
async function reportVolumes(
  { ask, log }: Lifecycle,
  { options }: NodeHost,
  managers: ManagerAddress[],
): Promise<void> {
  try {
    const report = await firstReport(createEngine(options.engineSocket));
    await ask("report-volumes", report, RPC_TIMEOUT_MS, managers);
  } catch (error) {
    // The managers may be too old. Otherwise the report is repeated in the session.
    log.debug({ err: String(error) }, "Failed to report this host's volumes while joining");
  }
}

/** Requests the certificate, retrying while the managers are busy with other joins or have no leader. */
async function certify(
  { random }: Lifecycle,
  { options }: NodeHost,
  request: CertificateRequest,
  addresses: NodeAddresses,
): Promise<Certified> {
  const deadlineMs = Date.now() + JOIN_TIMEOUT_MS;
  const explain = async (error: ClusterError) => {
    const { explainTakenPort } = await import("../../manager/taken-port.ts");
    return explainTakenPort(error, options.engineSocket);
  };
  for (;;) {
    try {
      using listener = joinListener({ addresses, random, explain });
      return await requestFromAnyManager(request, addresses.dataPath, listener.handlers);
    } catch (error) {
      const isTransient =
        error instanceof ClusterError && ["busy", "not-leader"].includes(error.code);
      if (!isTransient || Date.now() > deadlineMs) throw error;
      await Bun.sleep(RETRY_MS * (0.5 + random.next()));
    }
  }
}

/**
 * Requests a certificate from each remote address in turn. Only the leader admits managers, so if a follower responds
 * with the leader's address, that address is tried too.
 */
async function requestFromAnyManager(
  request: CertificateRequest,
  dataPathAddr: string,
  handlers: RpcHandlers,
): Promise<Certified> {
  const { keyPem, csrPem } = await createKeyAndCsr();
  let failure: unknown;
  const remotes = new Set(request.RemoteAddrs);
  for (const remote of remotes) {
    const addr = formatHostPort(parseHostPort(remote, "RemoteAddr", DEFAULT_RPC_PORT));
    try {
      const params = {
        csrPem,
        token: request.JoinToken,
        availability: request.Availability ?? "active",
        hostname: hostname(),
        dataPathAddr,
        ...(request.swarm ? { swarm: request.swarm } : {}),
      };
      const response = await requestCertificate(addr, params, handlers);
      const { certificatePem, caCertificatePem, ...rest } = response;
      const tls = { certificatePem, keyPem, caCertificatePem };
      checkNewCertificate(tls);
      return { ...rest, tls };
    } catch (error) {
      failure = error;
      if (!(error instanceof ClusterError) || !TRY_NEXT_MANAGER_CODES.has(error.code)) throw error;
      const leader = error.code === "not-leader" ? error.details["leader"] : undefined;
      if (leader) remotes.add((leader as ManagerAddress).addr);
    }
  }
  throw failure;
}

async function requestCertificate(
  addr: string,
  params: Membership["params"],
  handlers: RpcHandlers,
): Promise<Membership["result"]> {
  const timeoutMs = RPC_TIMEOUT_MS;
  const caCertificatePem = await fetchRootCa({ addr, token: params.token, timeoutMs });
  const connection = await connectRpc({
    addr,
    caCertificatePem,
    timeoutMs,
    expectRole: "manager",
    handlers,
  });
  try {
    return await connection.request("issue-certificate", params, { timeoutMs: JOIN_TIMEOUT_MS });
  } finally {
    connection.close();
  }
}
