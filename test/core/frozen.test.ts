import { expect, test } from "bun:test";
import * as frozen from "../../core/frozen.ts";

/**
 * Recorded from the releases. If this test fails, restore the value in core/frozen.ts: existing data and released
 * peers depend on it. Only add lines here. `$1`, `$2`, ... stand for the arguments of a function.
 */
const PINNED = {
  "EVENT_TEXTS.created": "created",
  "EVENT_TEXTS.filesRead": "files copied out of its container",
  "EVENT_TEXTS.logRead": "container logs read",
  "EVENT_TEXTS.removed": "removed",
  "FORMAT_MARKERS.backup": "shoal-backup ",
  "FORMAT_MARKERS.resolvConf":
    "# Set by shoal in place of 127.0.0.11, to resolve names of overlay networks.",
  "FORMAT_MARKERS.sealedFile": "shoal-sealed 1 ",
  "FORMAT_MARKERS.sealedRow": "~",
  "FORMAT_MARKERS.sealedValue": "sealed:",
  "KDF_LABELS.bootstrap": "shoal formation 1",
  "KDF_LABELS.esp": "shoal encrypted network 1",
  "KDF_LABELS.natTunnel": "shoal passage",
  "KDF_LABELS.natTunnelPrologue": "shoal nat tunnel 2 $1 $2",
  "KDF_LABELS.natTunnelProtocol": "Noise_XX_25519_AESGCM_BLAKE2b",
  "KDF_LABELS.storageKeyId": "shoal key id",
  "KDF_LABELS.storageNames": "shoal names",
  "KDF_LABELS.storageRows": "shoal rows",
  "PEER_ERROR_TEXTS.noRepository": "the repository does not exist",
  "PEER_ERROR_TEXTS.nodeRefusedPrefix": "Cannot take this node into the cluster",
  "PEER_ERROR_TEXTS.nodeRemoved": "is not part of this cluster any more",
  "PEER_ERROR_TEXTS.nodeTooOld": "the shoal there is older",
  "PEER_ERROR_TEXTS.planOutdated": "plan $1 is out of date",
  "PEER_ERROR_TEXTS.routeNotServed": "is not served to other nodes",
  "PEER_ERROR_TEXTS.streamsUnsupported": '"line-open" is no method',
  "PEER_ERROR_TEXTS.unknownField": '"$1"',
  "PEER_ERROR_TEXTS.unknownRoute": "page not found",
  "REPORT_TEXTS.cannotMove": " cannot move: ",
  "REPORT_TEXTS.environmentUnset": "the environment variable is not set",
  "REPORT_TEXTS.fileMissing": "the file does not exist",
  "REPORT_TEXTS.stranded": " will not run on another node: ",
  "REPORT_TEXTS.updateNotePrefix": "Update ",
  "REPORT_TEXTS.variableNotStored": "stored value of $1 is not available",
  "REPORT_TEXTS.variableRequired": "the variable $1 is required",
  "REPORT_TEXTS.variableUnset": "The variable $1 is not set",
  "SEAL_CONTEXTS.bootstrapRequest": "ask",
  "SEAL_CONTEXTS.bootstrapResponse": "answer",
  "SEAL_CONTEXTS.caKey": "the CA's key",
  "SEAL_CONTEXTS.backupKeys": "backup repository keys",
  "SEAL_CONTEXTS.acmeAccountKey": "ACME account key",
  "SEAL_CONTEXTS.acmeBindingKey": "ACME external account key",
  "SEAL_CONTEXTS.dnsCredentials": "DNS credentials of zone $1",
  "SEAL_CONTEXTS.certificateKey": "key of certificate $1",
  "SEAL_CONTEXTS.destinationEndpoint": "endpoint of destination $1",
  "SEAL_CONTEXTS.proxyCertificate": "proxy certificate $1",
  "SEAL_CONTEXTS.dataKeysFile": "the keys of secrets",
  "SEAL_CONTEXTS.eventLog": "journal",
  "SEAL_CONTEXTS.lockKeys": "lock keys",
  "SEAL_CONTEXTS.managerToken": "the managers' join token",
  "SEAL_CONTEXTS.meshKey": "key $1 of encrypted networks",
  "SEAL_CONTEXTS.nodeKeyFile": "the node's key",
  "SEAL_CONTEXTS.raftEntry": "entry $1 of term $2",
  "SEAL_CONTEXTS.registryAuth": "registry credentials",
  "SEAL_CONTEXTS.secret": "secret $1",
  "SEAL_CONTEXTS.snapshotChunk": "piece $2 of snapshot $1",
  "SEAL_CONTEXTS.stackInputs": "inputs of stack $1",
  "SEAL_CONTEXTS.stateRow": "$1 $2 $3",
  "SEAL_CONTEXTS.storageKeyFile": "the key of raft.db and state.db",
  "SEAL_CONTEXTS.unlockKey": "the unlock key",
  "SEAL_CONTEXTS.workerToken": "the workers' join token",
  "SIGNATURE_LABELS.natTunnelHello": "passage hello",
  "SIGNATURE_LABELS.natTunnelStaticKey": "nat tunnel static key",
  "SIGNATURE_LABELS.natTunnelWelcome": "passage welcome",
  "SIGNATURE_LABELS.peerDiscovery": "whereabouts",
  "SIGNATURE_LABELS.signedText": "shoal $1\n$2",
  "STATUS_TEXTS.agentRestarting": "its agent restarts",
  "STATUS_TEXTS.clockSkewPrefix": "its clock",
  "STATUS_TEXTS.hostShutDown": "its host was shut down",
  "STATUS_TEXTS.hostTaken": "hostname $1 ",
  "STATUS_TEXTS.massDisconnect":
    "silent since the same moment as a large part of the nodes: the fault may be near the leader, so its tasks are not made elsewhere yet",
  "STATUS_TEXTS.noMemoryLimit": "no memory limit",
  "STATUS_TEXTS.nodeLeft": "node left the swarm",
  "STATUS_TEXTS.routeTaken": "route $1 ",
  "STATUS_TEXTS.sharedWithSwarmPrefix": "DATA AT RISK: ",
  "STATUS_TEXTS.taskStarted": "started",
  "STATUS_TEXTS.unfitNodePrefix": "assigned node",
  "STATUS_TEXTS.unhealthy": "dockerexec: unhealthy container",
  "STATUS_TEXTS.updateInProgress": "update in progress",
  "STATUS_TEXTS.updateWaitPrefix": "waiting for ",
  "STATUS_TEXTS.waitingForSwarmPrefix": "waiting for Docker Swarm: ",
  "STATUS_TEXTS.waitsFor": "waits for $1",
  "STATUS_TEXTS.waitsForUpdate": "waits for the update of $1",
};

function flatten(path: string, value: unknown): [string, unknown][] {
  if (typeof value === "function") return [[path, Reflect.apply(value, null, ["$1", "$2", "$3"])]];
  if (typeof value !== "object" || value === null) return [[path, value]];
  return Object.entries(value).flatMap(([key, inner]) => flatten(`${path}.${key}`, inner));
}

test("every export of core/frozen.ts is pinned and has its released value", () => {
  const actual = Object.entries(frozen).flatMap(([name, value]) => flatten(name, value));
  expect(Object.fromEntries(actual)).toEqual(PINNED);
});
