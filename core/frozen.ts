/**
 * FROZEN: strings that are part of the disk format or the wire protocol, although many of them read like prose.
 *
 * Do not reword them. A changed encryption context makes existing data unreadable, a changed label breaks the handshake
 * with released versions, and a changed message alters how released versions behave in a mixed cluster. Round-trip
 * tests notice none of this, so test/core/frozen.test.ts pins every value.
 *
 * New control flow should use an `ErrorReason` (errors.ts) instead of matching text.
 */

/** AES-GCM associated data. Decryption fails unless the context equals the one used for encryption. */
export const SEAL_CONTEXTS = {
  /**
   * The encryption context (AES-GCM associated data) for `pki/lock.json`. That file is encrypted with the cluster's
   * autolock key.
   */
  lockKeys: "lock keys",

  // Encryption contexts for a node's private key files. These files are encrypted with the key in `pki/lock.json`.
  nodeKeyFile: "the node's key",
  dataKeysFile: "the keys of secrets",
  storageKeyFile: "the key of raft.db and state.db",

  // Encryption contexts for sensitive fields in the cluster state. These fields are encrypted with a key that all
  // managers share.
  caKey: "the CA's key",
  unlockKey: "the unlock key",
  workerToken: "the workers' join token",
  managerToken: "the managers' join token",
  registryAuth: "registry credentials",
  backupKeys: "backup repository keys",
  acmeAccountKey: "ACME account key",
  acmeBindingKey: "ACME external account key",
  dnsCredentials: (zone: string) => `DNS credentials of zone ${zone}`,
  certificateKey: (certificateId: string) => `key of certificate ${certificateId}`,
  destinationEndpoint: (destinationId: string) => `endpoint of destination ${destinationId}`,
  secret: (secretId: string) => `secret ${secretId}`,
  stackInputs: (stackId: string) => `inputs of stack ${stackId}`,
  meshKey: (keyId: string) => `key ${keyId} of encrypted networks`,

  // Encryption contexts for records on a manager's disk. These records are encrypted with that manager's own key.
  raftEntry: (index: number, term: number) => `entry ${index} of term ${term}`,
  snapshotChunk: (index: number, chunk: number) => `piece ${chunk} of snapshot ${index}`,
  stateRow: (table: string, id: string, version: number) => `${table} ${id} ${version}`,
  eventLog: "journal",

  // The encryption context for a node's copy of an ingress certificate. It is encrypted with that node's own key.
  proxyCertificate: (id: string) => `proxy certificate ${id}`,

  // Encryption contexts for the messages that hosts exchange to bootstrap a cluster from a shared secret.
  bootstrapRequest: "ask",
  bootstrapResponse: "answer",
} as const;

/** HKDF info and salt strings, and other inputs of key derivations. */
export const KDF_LABELS = {
  storageRows: "shoal rows",
  storageNames: "shoal names",
  storageKeyId: "shoal key id",
  bootstrap: "shoal formation 1",
  natTunnel: "shoal passage",
  natTunnelProtocol: "Noise_XX_25519_AESGCM_BLAKE2b",
  natTunnelPrologue: (dialer: string, listener: string) =>
    `shoal nat tunnel 2 ${dialer} ${listener}`,
  esp: "shoal encrypted network 1",
} as const;

/** Domain separation for messages signed with a node's key. */
export const SIGNATURE_LABELS = {
  natTunnelHello: "passage hello",
  natTunnelWelcome: "passage welcome",
  natTunnelStaticKey: "nat tunnel static key",
  peerDiscovery: "whereabouts",
  signedText: (label: string, json: string) => `shoal ${label}\n${json}`,
} as const;

/** Prefixes and marker lines by which stored data is recognized. */
export const FORMAT_MARKERS = {
  backup: "shoal-backup ",
  sealedFile: "shoal-sealed 1 ",
  sealedValue: "sealed:",
  sealedRow: "~",
  /**
   * The comment that shoal writes into a container's resolv.conf. It must not change, because running containers
   * outlive an upgrade.
   */
  resolvConf: "# Set by shoal in place of 127.0.0.11, to resolve names of overlay networks.",
} as const;

/**
 * Status texts that are stored in the replicated state. They must not change, because a new leader compares them with
 * the texts that a leader or an agent of another version stored.
 */
export const STATUS_TEXTS = {
  nodeLeft: "node left the swarm",
  agentRestarting: "its agent restarts",
  hostShutDown: "its host was shut down",
  massDisconnect:
    "silent since the same moment as a large part of the nodes: the fault may be near the leader, so its tasks are not made elsewhere yet",
  clockSkewPrefix: "its clock",
  unfitNodePrefix: "assigned node",
  updateInProgress: "update in progress",
  updateWaitPrefix: "waiting for ",
  taskStarted: "started",
  unhealthy: "dockerexec: unhealthy container",
  hostTaken: (host: string) => `hostname ${host} `,
  routeTaken: (name: string) => `route ${name} `,
  waitsFor: (name: string) => `waits for ${name}`,
  waitsForUpdate: (name: string) => `waits for the update of ${name}`,
  noMemoryLimit: "no memory limit",
  /** Begins the error of a task that cannot start until Swarm releases a volume, a network name or a port. */
  waitingForSwarmPrefix: "waiting for Docker Swarm: ",
  /** Begins the error of a running task whose volume Swarm mounts too. */
  sharedWithSwarmPrefix: "DATA AT RISK: ",
} as const;

/** The texts of stored event log entries. An object's history is reconstructed by matching these texts. */
export const EVENT_TEXTS = {
  created: "created",
  removed: "removed",
  filesRead: "files copied out of its container",
  logRead: "container logs read",
} as const;

/**
 * Fragments of error messages that released agents and clients search for. Released versions send these errors without
 * a reason code, so the text is the only way to recognize them.
 */
export const PEER_ERROR_TEXTS = {
  nodeRemoved: "is not part of this cluster any more",
  nodeRefusedPrefix: "Cannot take this node into the cluster",
  unknownRoute: "page not found",
  routeNotServed: "is not served to other nodes",
  nodeTooOld: "the shoal there is older",
  /** Part of the error returned by a leader whose version does not support node-to-node streams. */
  streamsUnsupported: '"line-open" is no method',
  /** How the error about a request's unknown field names that field. */
  unknownField: (name: string) => `"${name}"`,
  planOutdated: (token: string) => `plan ${token} is out of date`,
  noRepository: "the repository does not exist",
} as const;

/** Fragments of the plans and reports in API responses, which released consoles search for. */
export const REPORT_TEXTS = {
  cannotMove: " cannot move: ",
  stranded: " will not run on another node: ",
  updateNotePrefix: "Update ",
  fileMissing: "the file does not exist",
  variableUnset: (name: string) => `The variable ${name} is not set`,
  variableRequired: (name: string) => `the variable ${name} is required`,
  variableNotStored: (name: string) => `stored value of ${name} is not available`,
  environmentUnset: "the environment variable is not set",
} as const;
