/**
 * The intended differences between Docker Swarm (`stock`) and shoal, each with its reason. A difference is
 * accepted if all patterns of an entry match. Entries match the output of both sides, so neither can change unnoticed.
 * A full run reports unused entries as obsolete.
 */
import type { Difference } from "./compare.ts";

export type AcceptedDifference = {
  reason: string;
  /** The only engine on which the difference occurs. @default both */
  engine?: "20.10" | "newest";
  /** Matches the case name. @default any */
  name?: RegExp;
  /** Matches the location of the difference (see compare.ts). @default any */
  where?: RegExp;
  stock: RegExp;
  shoal: RegExp;
};

export const ACCEPTED: readonly AcceptedDifference[] = [
  // ---- status codes and error messages --------------------------------------------------------
  {
    reason: "Invalid requests return a 4xx status; Swarm returns 500 for some of them",
    where: /^result$/,
    stock: /^500 /,
    shoal: /^40[034] /,
  },
  {
    reason:
      "Errors for malformed JSON or a wrong type name the field and the expected value instead of Go types",
    where: /^body\.message$/,
    stock:
      /^"(invalid JSON: )?(got EOF while|unexpected EOF|json: cannot unmarshal|invalid character|EOF|illegal base64)/,
    shoal: /^"invalid (JSON|value for|request|filter: )/,
  },
  {
    reason:
      "A failed update reports the task's error; Swarm only names the task, which may soon be deleted",
    where: /^std(out|err)$/,
    stock: /failure or early termination of task \S+$/,
    shoal: /failure or early termination of task \S+: task: non-zero exit \(1\)$/,
  },
  {
    reason: "The error for an unknown filter uses the wording of newer engines",
    engine: "20.10",
    where: /^(stderr|body\.message)$/,
    stock: /Invalid filter '/,
    shoal: /invalid filter '/,
  },
  {
    reason:
      "Every response has the API headers; Swarm omits them for unknown paths and unsupported versions",
    where: /^header (api-version|ostype|docker-experimental|server)$/,
    stock: /^\(absent\)$/,
    shoal: /^(1\.\d+|linux|false|true|Docker\/\S+ \(linux\))$/,
  },
  {
    reason: "The CLI shows an invalid constraint as InvalidArgument; Swarm reports Unknown",
    where: /^stderr$/,
    stock: /code = Unknown desc = constraint expected/,
    shoal: /code = InvalidArgument desc = constraint expected/,
  },
  {
    reason: "A request body with trailing data after the JSON value is rejected",
    name: /^service\/body: two values$/,
    stock: /^"(mismatched Runtime|unexpected content after JSON)/,
    shoal: /^"invalid JSON: /,
  },
  // ---- versions and paths ---------------------------------------------------------------------
  {
    reason: "The minimum API version is 1.24, as in the newest engines",
    engine: "20.10",
    where: /MinAPIVersion$/,
    stock: /^"1\.12"$/,
    shoal: /^"1\.24"$/,
  },
  {
    reason: "docker version shows 1.24 as the minimum API version",
    engine: "20.10",
    name: /version of the server$/,
    stock: / 1\.12$/,
    shoal: / 1\.24$/,
  },
  {
    reason: "API versions before 1.24 are rejected, as in the newest engines",
    engine: "20.10",
    name: /^api\/version: older than ours$/,
    where: /^result$/,
    stock: /^200 /,
    shoal: /^400 client version 1\.(12|23) is too old\. Minimum supported API version is 1\.24/,
  },
  {
    reason:
      "The error for a too old API version is JSON like all other errors, and names shoal's minimum version",
    name: /^api\/version: (too old|no number|older than ours)$/,
    where: /^(body|header content-type)$/,
    stock: /^(text\/plain; charset=utf-8|client version 1(\.11|\.12|\.23)? is too old.*)$/,
    shoal: /^(application\/json|\{"message":"client version 1(\.11|\.12|\.23)? is too old.*)$/,
  },
  {
    reason: "HEAD is handled as GET without a body, as HTTP specifies",
    name: /^api\/paths: HEAD/,
    stock: /^404$/,
    shoal: /^200$/,
  },
  {
    reason: "Paths are normalised without a redirect, which would drop the body of a POST",
    name: /^api\/paths: double slash$/,
    stock: /^301/,
    shoal: /^404 service x not found$/,
  },
  {
    reason: "Object names are taken literally, even with a slash or an invalid percent escape",
    name: /^api\/paths: (percent in a name|name with a slash in it)$/,
    stock: /^400 400 Bad Request$|^"page not found"$/,
    shoal: /^404 service %zz not found$|^"service a\/b not found"$/,
  },
  // ---- swarm ----------------------------------------------------------------------------------
  {
    reason: "The error for an invalid address lists the host's interfaces",
    name: /^inactive\/init: /,
    where: /^(body\.message|stderr)$/,
    stock: /must be an? (non-zero )?IP address or network interface/,
    shoal: /neither an IPv4 address nor an interface of this host/,
  },
  {
    reason:
      "Overlapping address pools are rejected; Swarm accepts them and may allocate an address twice",
    name: /overlapping pools/,
    stock: /^200 /,
    shoal: /^400 Cannot use pool 10\.99\.1\.0\/24: it overlaps/,
  },
  {
    reason: "The join token is validated first, and the error says what is wrong with it",
    name: /^inactive\/join: /,
    where: /^(stderr|body\.message)$/,
    stock: /invalid join token|invalid ListenAddr|connection refused/,
    shoal: /invalid join token: /,
  },
  {
    reason: "Unlocking a node that is not in a swarm reports that it is not part of a swarm",
    name: /^inactive\/api: unlock$/,
    where: /^body\.message$/,
    stock: /This node is not a swarm manager/,
    shoal: /^"This node is not part of a swarm"$/,
  },
  {
    reason:
      "Creating an overlay network outside a swarm returns 503, like every other request that needs a manager",
    name: /^inactive\/api: overlay network$/,
    stock: /^(500|403) This node is not a swarm manager/,
    shoal: /^503 This node is not a swarm manager/,
  },
  {
    reason:
      "DefaultAddrPool is returned even when it has the default value, because users look for it",
    where: /DefaultAddrPool$/,
    stock: /^null$/,
    shoal: /^\["<ip>"\]$/,
  },
  {
    reason: "docker info shows the address pool even when it has the default value",
    name: /^swarm\/cli: info in words$/,
    stock: /^ Swarm: active(?![\s\S]*Default Address Pool)/,
    shoal: /Default Address Pool: <ip>\n +SubnetSize: 24/,
  },
  {
    reason:
      "The default heartbeat period is 1 s instead of 5 s, so that failed nodes are detected within seconds",
    where: /HeartbeatPeriod$/,
    stock: /^5000000000$/,
    shoal: /^1000000000$/,
  },
  {
    reason:
      "Fields omitted from a swarm update keep their values; Swarm resets them to zero, including the Raft ticks",
    name: /^swarm\/api: update (without|heartbeat 0|expiry 0)/,
    where: /Spec\.(Dispatcher|Raft|CAConfig)\./,
    stock: /^(\(absent\)|0)$/,
    shoal: /^\d+$/,
  },
  {
    reason: "TaskDefaults are stored and applied; Swarm's API converter drops them",
    where: /Spec\.TaskDefaults\.LogDriver$/,
    stock: /^\(absent\)$/,
    shoal: /^\{"Name":"json-file"\}$/,
  },
  {
    reason: "An invalid signing certificate is reported as invalid; Swarm reports it as missing",
    name: /^swarm\/ca: signing certificate that is none$/,
    where: /^body\.message$/,
    stock: /if a signing CA key is provided, the signing CA cert must also be provided/,
    shoal: /contains no certificate/,
  },
  // ---- nodes ----------------------------------------------------------------------------------
  {
    reason:
      "An updated node still matches membership=accepted; Swarm's filter treats it as pending",
    name: /^node\/ls: filter membership/,
    where: /^stdout$/,
    stock: /^ID {2}HOSTNAME/,
    shoal: /^ID {2}HOSTNAME/,
  },
  {
    reason: "A node can be looked up by the name in its spec; Swarm drops that name",
    name: /^node\/api: update name is found$/,
    stock: /^(404 node alias not found|\[\])$/,
    shoal: /"alias"/,
  },
  {
    reason:
      "A worker rejects creating an overlay network with the standard error for manager-only operations",
    name: /^worker\/cli: overlay network$/,
    stock: /from a worker node|not a swarm manager\. Use "docker swarm init"/,
    shoal: /This node is not a swarm manager/,
  },
  {
    reason: "Demoting a worker is a no-op, whether it is up or down",
    name: /^leave: the worker is down then$/,
    stock: /^1 .*can't find manager in raft memberlist$/,
    shoal: /^0 Manager h2 demoted in the swarm\.$/,
  },
  // ---- events ---------------------------------------------------------------------------------
  {
    reason:
      "Creating a network emits one event; Swarm writes the network twice and also emits an update",
    name: /^api\/events: network$/,
    where: /^body\[\]$/,
    stock: /^\[\{"Action":"update",[^[\]]*"Type":"network"[^[\]]*\}\]$/,
    shoal: /^\[\]$/,
  },
  {
    reason:
      "The config event filter matches only configs; Swarm also matches secrets with that name",
    name: /^api\/events: secret and config$/,
    where: /^body\[\]$/,
    stock: /^\[(\{"Action":"\w+",[^[\]]*"Type":"secret"[^[\]]*\},?)+\]$/,
    shoal: /^\[\]$/,
  },
  {
    reason: "Allocating a service's addresses emits no update event",
    name: /^events\/rare: a stack$/,
    where: /^body\[\]$/,
    stock: /^\[\{"Action":"update","Actor":\{"Attributes":\{"name":"evs_web"\}/,
    shoal: /^\[\]$/,
  },
  // ---- services -------------------------------------------------------------------------------
  {
    reason:
      "Invalid mounts, ports, negative durations and unknown enum values are rejected at creation; Swarm accepts them, then ignores them or fails the tasks",
    name: /^service(\/| create)/,
    where: /^result$/,
    stock: /^(201 \{"ID":"<id>"(,"Warnings":null)?\}|0 <(id|svc)>)$/,
    shoal:
      /(Jobs may not have a rollback config|cannot be negative|npipe mounts are for Windows|mount target must be provided|its source must be provided|invalid (port protocol|publish mode|isolation)|PublishedPort: expected an integer|a target port must be provided|network "\w+" is listed twice|maxfailureratio cannot be)/,
  },
  {
    reason:
      "A spec that no engine can start is rejected at creation; Swarm accepts it and rejects its tasks forever",
    name: /^service(\/| create)/,
    where: /^result$/,
    stock: /^(201 \{"ID":"<id>"(,"Warnings":null)?\}|0 <id>)$/,
    shoal:
      /ContainerSpec: (duplicate mount point: \S+ is the same as|invalid (host entry|stop signal|environment variable|working directory|mount target|bind source|volume name|memory limit) )|^400 invalid DNS server /,
  },
  {
    reason: "A setting without effect produces a warning; Swarm ignores it silently",
    where: /^stderr$|\.Warnings?$/,
    stock: /^(\(absent\)|""|null|)$/,
    shoal:
      /^(\[?")?(network \S+: )?((driver-opt|driver option|aux-address|alias|Hosts entry|Networks|the source of tmpfs|the name|the healthcheck's start interval) .*has no effect|the CPU limit \S+ is below)/,
  },
  {
    reason:
      "A restart attempt limit that can never be reached within the restart window produces a warning",
    name: /^service\/restart: attempts that the window never sees$/,
    where: /^body\.Warnings$/,
    stock: /^(\(absent\)|null)$/,
    shoal: /restart-max-attempts is never reached/,
  },
  {
    reason:
      "Jobs are returned without update and rollback settings, because both shoal and Swarm would reject them in an update",
    where: /(\.Spec|^stdout)\.(Update|Rollback)Config$/,
    stock: /^\{"FailureAction":"pause","MaxFailureRatio":0,"Monitor":5000000000,/,
    shoal: /^\(absent\)$/,
  },
  {
    reason: "An empty generic resource is rejected; it crashes Swarm's handler",
    name: /^service\/resources: generic, empty$/,
    stock: /^ECONNRESET/,
    shoal: /^400 .*invalid generic resource reservation: it must be a DiscreteResourceSpec/,
  },
  {
    reason:
      "A credential spec that refers to a missing config reports that the config was not found",
    name: /credential spec of a config that is none/,
    stock: /isn't in config references with RuntimeTarget/,
    shoal: /config not found: nosuch/,
  },
  {
    reason: "The error for an invalid template lists the available fields",
    name: /template/,
    where: /^(body\.message|stderr)$/,
    stock: /desc = expanding (env|hostname|mounts) failed: /,
    shoal: /desc = expanding (env|hostname|mount source) failed: Cannot expand template /,
  },
  {
    reason: "The attachment runtime is not supported for services and returns 501",
    name: /^service\/container: runtime attachment$/,
    stock: /^400 unsupported runtime$/,
    shoal: /^501 .*are not supported yet/,
  },
  {
    reason: "Plugin services do not require an experimental engine",
    name: /^service\/container: plugin on every node$/,
    where: /^result$/,
    stock: /^500 runtime type "plugin" only supported in experimental$/,
    shoal: /^201 \{"ID":"<id>"/,
  },
  {
    reason: "The error for an unknown runtime names it",
    name: /^service\/container: runtime unknown$/,
    stock: /"unsupported runtime"/,
    shoal: /runtime \\"nosuch\\" is unknown/,
  },
  {
    reason: "A mount's Consistency is stored; Swarm drops it",
    where: /Mounts\[\]\.Consistency$/,
    stock: /^\(absent\)$/,
    shoal: /^"cached"$/,
  },
  {
    reason: "An empty network name is not found; Swarm treats it as a prefix of every ID",
    name: /^service\/references: network empty$/,
    stock: /^400 network {2}is ambiguous/,
    shoal: /^404 network {2}not found$/,
  },
  {
    reason: "Services can use the network none",
    name: /^service\/references: network none$|--network none$/,
    stock: /^(404 |1 Error response from daemon: network none not found)/,
    shoal: /^(20[01] |0 <svc>)/,
  },
  {
    reason:
      "Networks given in the API 1.24 field are returned in TaskTemplate, as in newer engines",
    name: /^service\/references: networks in the old place$/,
    where: /^body\.Spec\.(TaskTemplate\.)?Networks$/,
    stock: /^(\(absent\)|\[\{"Target":"<net>"\}\])$/,
    shoal: /^(\(absent\)|\[\{"Target":"<net>"\}\])$/,
  },
  {
    reason: "The body of a rollback request is ignored; Swarm validates it and then ignores it",
    name: /^service\/update-api: rollback=previous$/,
    stock: /^(400 mismatched Runtime|\(absent\)$|"b"$)/,
    shoal: /^(200 |\(absent\)$|"b"$|\{"Message":"manually requested rollback")/,
  },
  {
    reason:
      "Image mounts work if the engine supports them; Swarm rejects them at every API version",
    name: /--mount type=image$/,
    stock: /invalid MountType: "image"/,
    shoal: /^0 <id>$/,
  },
  {
    reason:
      "Cluster volumes (CSI) are reported as unsupported; Swarm 20.10 reports an invalid mount type, and newer engines support them",
    name: /--mount type=cluster$/,
    stock: /invalid MountType: "cluster"|^0 <id>$/,
    shoal: /cluster volumes \(CSI\) are not supported yet/,
  },
  {
    reason: "The rollback failure ratio is validated, before the check for a duplicate name",
    name: /--rollback-max-failure-ratio, bad$/,
    where: /^stderr$/,
    stock: /service s1 already exists/,
    shoal: /maxfailureratio cannot be less than 0 or bigger than 1/,
  },
  {
    reason:
      "Templates can refer to a service label by name; Swarm validates templates without the labels and rejects them",
    name: /templates everywhere$/,
    stock: /<.Service.Labels.x>: map has no entry|^1 \[\] Error: no such service: s1/,
    shoal: /^0 /,
  },
  {
    reason:
      "A logs response has a Content-Type even when it is empty; Swarm sends the header with the first line",
    engine: "20.10",
    name: /logs, flags$/,
    where: /^header content-type$/,
    stock: /^\(absent\)$/,
    shoal: /^application\/vnd\.docker\.raw-stream$/,
  },
  // ---- tasks ----------------------------------------------------------------------------------
  {
    reason: "Containers have two extra labels by which the agent recognises them",
    where: /^stdout(\[\])?\.(Labels\.)?shoal\.(cluster|task)\.id$/,
    stock: /^\(absent\)$/,
    shoal: /^"<(id|task)>"$/,
  },
  {
    reason: "The error for a missing image includes the reason why the pull failed",
    name: /an image that is none/,
    stock: /No such image: nosuch:latest"$/,
    shoal: /No such image: nosuch:latest \(pull: /,
  },
  {
    reason: "The task error for a missing image includes the registry's response",
    name: /^registry: (without credentials|a (tag|name|registry) that is none)$/,
    where: /^stdout$/,
    stock: /^Rejected <ago> "No such image: [^ ]+"$/,
    shoal: /^Rejected <ago> "No such image: [^ ]+ \(pull: .*(no basic auth|unknown|refused)/,
  },
  // ---- several managers -----------------------------------------------------------------------
  {
    reason:
      "A leaving manager is removed from Raft first, so the other of two managers keeps quorum and the warning differs",
    name: /^managers: a manager does not leave unasked$/,
    stock: /leaves 1 managers out of 2\. Without a Raft quorum/,
    shoal: /participating as a manager\. The only way to restore/,
  },
  // ---- task and standalone containers ----- ---------------------------------------------------
  {
    reason:
      "Containers are created through the engine's API, which fills in defaults that Swarm leaves empty",
    name: /^(beside\/container: inspect|inside: every option)/,
    where: /^stdout\.(RestartPolicy\.Name|Ulimits|PortBindings)$/,
    stock: /^(""|\[\]|\{\})$/,
    shoal: /^("no"|null)$/,
  },
  {
    reason: "Secrets and configs are delivered as mounts, which the engine lists",
    name: /^inside: (secrets and configs|templates)$/,
    where: /^stdout$/,
    stock: /^(0|volume v-1 \/d-s1 local true;)$/,
    shoal: /^(5|volume v-1 \/d-s1 local true;bind {2}\/in-t {2}false;)$/,
  },
  {
    reason: "The container's StopTimeout is the stop grace period, so docker stop honours it too",
    where: /\.StopTimeout$/,
    stock: /^\(absent\)$/,
    shoal: /^1$/,
  },
  {
    reason:
      "Containers on an overlay network use the node's DNS server at the network's gateway address",
    name: /^beside\/container: inspect/,
    where: /^stdout\.(Dns|NetworkMode)$/,
    stock: /^(null|"default"|"bridge")$/,
    shoal: /^(\["<ip>"\]|"na3")$/,
  },
  {
    reason: "Tasks with published ports are not attached to the ingress network",
    name: /^beside\/container: inspect, with/,
    where: /^stdout$/,
    stock: /\bingress\b/,
    shoal: /^(?!.*ingress).*\bna3\b/,
  },
  {
    reason: "A container has its overlay address as soon as it is created",
    name: /^beside\/network: create, then start$/,
    stock: /^na17 null$/,
    shoal: /^na17 \{"IPv4Address":"<ip>"\}$/,
  },
  {
    reason: "The error for a network in use names the standalone container that uses it",
    name: /^(beside\/network: a container on|networks\/rare: in use by a container)/,
    where: /^stderr$/,
    stock: /is in use by (service|task) <\w+>/,
    shoal: /is in use by container r?c\d of node <node>/,
  },
  {
    reason: "Networks have no load balancer endpoints",
    name: /^beside\/network: inspect with a task on it$/,
    where: /^stdout$/,
    stock: /^(?=.*s1\.1\.<id>).*na20-endpoint/,
    shoal: /^s1\.1\.<id>$/,
  },
  {
    reason: "There is no docker_gwbridge: outbound traffic leaves through the node's own bridge",
    name: /^beside\/network: ls of local ones$/,
    stock: /docker_gwbridge/,
    shoal: /^(?![\s\S]*docker_gwbridge[^ ]*$)/,
  },
  {
    reason:
      "A network that a service uses is not dangling; Swarm only considers the node's containers",
    name: /^beside\/network: ls of what a service uses$/,
    stock: /^(na22)?$/,
    shoal: /^(na22)?$/,
  },
  {
    reason: "Requesting logs without selecting a stream returns 400; Swarm returns 500",
    name: /^client: docker-py$/,
    where: /^stdout\[\]\.value\[\]$/,
    stock: /^500$/,
    shoal: /^400$/,
  },
  // ---- secrets and configs --------------------------------------------------------------------
  {
    reason: "A template with a syntax error is rejected at creation; Swarm fails each task instead",
    name: /create with a template that cannot be read$/,
    stock: /^0 <it>$/,
    shoal: /missing \{\{end\}\}/,
  },
  {
    reason: "An unknown template driver is rejected at creation; Swarm fails each task instead",
    name: /unknown template driver/,
    stock: /^0 <id>$/,
    shoal: /template driver "nosuch" is unknown: use golang/,
  },
  {
    reason: "A template driver with an empty name is treated as no templating",
    name: /create with no templating/,
    where: /Templating$/,
    stock: /^\{\}$/,
    shoal: /^\(absent\)$/,
  },
  {
    reason: "Configs support the names filter, like secrets",
    name: /^config\/api: filters$/,
    where: /^result$/,
    stock: /^400 [Ii]nvalid filter 'names'$/,
    shoal: /^200 /,
  },
  // ---- networks -------------------------------------------------------------------------------
  {
    reason: "An invalid subnet is reported as a validation error of the control API",
    name: /create with a bad subnet/,
    stock: /[Ii]nvalid subnet nonsense ?: invalid CIDR/,
    shoal: /invalid subnet nonsense : not an IPv4 CIDR/,
  },
  {
    reason:
      "A subnet that another network uses is rejected; Swarm accepts it and never allocates the network",
    name: /create with a taken subnet/,
    stock: /^0 <id>$|network with name n2 already exists/,
    shoal: /Pool overlaps with other one/,
  },
  {
    reason:
      "Unsupported features are rejected with an error: several subnets of one address family, encryption without kernel support, and other drivers",
    name: /^network\//,
    where: /^result$/,
    stock: /^(0|201|200|400) /,
    shoal: /Unimplemented desc = |not supported|^404 network n1 not found/,
  },
  {
    reason:
      "An encrypted network is rejected with an explanation if no node's kernel has ESP; Swarm creates it, and its tasks fail",
    name: /create encrypted/,
    where: /^result$/,
    stock: /^20[01] /,
    shoal: /^400 .*cannot create encrypted network|^404 network n1 not found/,
  },
  {
    reason: "An overlay network cannot be created from a node-local configuration network",
    name: /create with config from/,
    stock: /^201 |^404 configuration network "nosuch" does not exist$/,
    shoal: /cannot use the node-local configuration nosuch: specify its subnet/,
  },
  {
    reason: "IPAM options are dropped, because IPAM plugins are not supported",
    name: /^networks\/rare: create, long flags$/,
    where: /^(stdout|result)$/,
    stock: /^\{"a":"b",/,
    shoal: /^null$/,
  },
  {
    reason: "The error for a configuration network that a node lacks says how to create it",
    name: /a service without the configuration/,
    stock: /^Rejected <ago> "configuration network "l5-none" does not exist"$/,
    shoal: /"configuration network "l5-none" does not exist on this node: create it with/,
  },
  {
    reason: "A static address on a network with a local driver is applied; Swarm drops it",
    name: /^network\/local: a container on it$/,
    stock: /^1\s*$/,
    shoal: /^0 10\.99\.45\.77\/24$/,
  },
  {
    reason: "The error for a configuration network in use names the network that uses it",
    name: /^network\/local: a service on it$/,
    stock: /configuration network "l3-cfg" is in use\n/,
    shoal: /configuration network "l3-cfg" is in use by network l3\n/,
  },
  {
    reason:
      "A subnet from which every node's engine would allocate independently is rejected; Swarm accepts it, drops the parent option and rejects the tasks",
    name: /with a subnet and no configuration/,
    stock: /^0 <id>$/,
    shoal: /nodes would assign duplicate addresses from 10\.99\.46\.0\/24/,
  },
  {
    reason: "A subnet with fewer than eight addresses is rejected, because no service would fit",
    name: /subnet of one address/,
    stock: /^201 /,
    shoal: /choose one from 8 to 29/,
  },
  {
    reason: "A subnet is returned in canonical form, with the host bits cleared",
    engine: "20.10",
    name: /host bits in the subnet/,
    stock: /10\.99\.1\.7\/24/,
    shoal: /10\.99\.1\.0\/24/,
  },
  {
    reason:
      "A network created with an empty IPAM configuration exists afterwards; Swarm fails to create it",
    name: /create with an empty config/,
    stock: /^404 /,
    shoal: /^200 /,
  },
  {
    reason: "An empty IPAM configuration is ignored at creation; Swarm rejects it",
    name: /create with an empty config/,
    stock: /^(500 Invalid|400 invalid network config:\ninvalid) subnet/,
    shoal: /^201 /,
  },
  {
    reason:
      "The name filter matches substrings for all networks; Swarm requires an exact match for swarm-scoped networks",
    name: /^network\/cli: ls$/,
    where: /^stdout$/,
    stock: /^(ingress overlay swarm\nnone null local)?$/,
    shoal: /n2 overlay swarm/,
  },
  {
    reason: "The error for a network that is not attachable suggests --attachable",
    name: /on an overlay that is not attachable|container on one that is not attachable|run on ingress/,
    stock: /PermissionDenied desc = network \w+ not manually attachable/,
    shoal: /network \w+ not manually attachable: create it with --attachable/,
  },
  // ---- inside containers on two hosts ---------------------------------------------------------
  {
    reason:
      "A task's full name resolves before the task is healthy: it names one task, so no client is sent there by accident",
    name: /^across: /,
    where: /^stdout$/,
    stock: /^<sickname>: none$/,
    shoal: /^<sickname>: task=sick$/,
  },
  // ---- changes in Swarm since 20.10 -----------------------------------------------------------
  {
    reason:
      "A request without its body is rejected; Swarm reads an empty object, with which an update erases the swarm's settings",
    engine: "newest",
    name: /(no|without) body$|^service\/body: none$/,
    where: /^(result|body\.message)$/,
    stock:
      /^200$|not a swarm manager|is not locked|invalid (ListenAddr|Role|name)|mismatched Runtime|name must be provided|only updates to Labels/,
    shoal: /^(400 |")invalid JSON: the request has no body"?$/,
  },
  {
    reason: "A JSON body is accepted with any Content-Type, as in Swarm 20.10",
    engine: "newest",
    name: /^service\/body: (without|of another) content type$/,
    stock: /^400 (malformed|unsupported) Content-Type header/,
    shoal: /^201 \{"ID":"<id>"\}$/,
  },
  {
    reason: "The error for a malformed filter says what is wrong with it",
    engine: "newest",
    where: /^body\.message$/,
    stock: /^"invalid filter"$/,
    shoal: /^"invalid filter( '\w+')?: (JSON Parse error|expected a)/,
  },
  {
    reason:
      "Warnings and NoNewPrivileges, which are optional, are omitted instead of null and false",
    engine: "newest",
    where: /^body\.Warnings$|\.Privileges\.NoNewPrivileges$/,
    stock: /^(null|false)$/,
    shoal: /^\(absent\)$/,
  },
  {
    reason: "Tasks lack the undocumented list of cluster volumes (CSI), which are not supported",
    engine: "newest",
    where: /^(body|stdout)(\[\])?\.(Volumes|value\[\])$/,
    stock: /^(null|\["Volumes"\])$/,
    shoal: /^(\(absent\)|\[\])$/,
  },
  {
    reason: "EnableIPv4 is omitted for API versions that do not have it",
    engine: "newest",
    name: /^(api\/version: 1\.\d+|networks\/rare: create, bodies)$/,
    where: /^body(\[\])?\.EnableIPv4$/,
    stock: /^true$/,
    shoal: /^\(absent\)$/,
  },
  {
    reason: "The error for a network without a name has the wording of Swarm 20.10",
    engine: "newest",
    name: /^network\/api: create with(out| an empty) name$/,
    stock: /^"invalid name: name is empty"$/,
    shoal: /meta: name must be provided"$/,
  },
  {
    reason: "A subnet with host bits is accepted, as in Swarm 20.10",
    engine: "newest",
    name: /host bits in the subnet/,
    where: /^result$/,
    stock: /it should be 10\.99\.1\.0\/24$|^404 network n1 not found$/,
    shoal: /^201 |^200 .*"Subnet":"10\.99\.1\.0\/24"/,
  },
  {
    reason: "Only the nodes that use a network need its configuration, as in Swarm 20.10",
    engine: "newest",
    name: /a configuration that the manager lacks$/,
    stock: /^1 .*configuration network "l0-cfg" does not exist$/,
    shoal: /^0 <id>$/,
  },
  {
    reason:
      "A container on two overlay networks has no third interface for docker_gwbridge; Swarm sometimes fails to start it",
    engine: "newest",
    name: /^beside\/network: run on two$/,
    stock: /^3$|could not find a network matching network mode n[ab]19:/,
    shoal: /^2$/,
  },
  {
    reason:
      "Disabling IPv4 is accepted, as in Swarm 20.10; the response has a warning, which the CLI does not show",
    engine: "newest",
    name: /^networks\/rare: create, long flags$/,
    stock: /^1 .*IPv4 cannot be disabled in a Swarm scoped network$/,
    shoal: /^0 <id>$/,
  },
];

export function acceptedOn(engineVersion: string): AcceptedDifference[] {
  const other = engineVersion.startsWith("20.10.") ? "newest" : "20.10";
  return ACCEPTED.filter(({ engine }) => engine !== other);
}

export function findAccepted(
  entries: readonly AcceptedDifference[],
  caseName: string,
  difference: Difference,
): AcceptedDifference | undefined {
  return entries.find(
    (entry) =>
      (entry.name?.test(caseName) ?? true) &&
      (entry.where?.test(difference.where) ?? true) &&
      entry.stock.test(difference.stock) &&
      entry.shoal.test(difference.shoal),
  );
}
