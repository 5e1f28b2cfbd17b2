/**
 * What containers observe in a stack that spans two hosts. All services are dnsrr, because Swarm's VIPs need IPVS.
 * Addresses differ between the two clusters, so a name is compared by the containers that answer at its addresses.
 */
import { type Case, setup, sh, type StepOptions } from "../case.ts";

const STACK = `version: "3.8"
x-common: &common
  image: lab:latest
  stop_grace_period: 1s
x-worker: &worker
  endpoint_mode: dnsrr
  placement: {constraints: [node.hostname==h2]}
services:
  probe:
    <<: *common
    environment: {TASK: probe}
    networks: [front, small, closed]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.hostname==h1]}}
  peer:
    <<: *common
    hostname: "member-{{.Task.Slot}}"
    environment: {TASK: "peer{{.Task.Slot}}", PLACE: "{{.Service.Name}} on {{.Node.Hostname}}", EMPTY: ""}
    networks: {front: {aliases: [pool]}}
    dns_search: [a.example]
    extra_hosts: ["fixed:10.99.0.5"]
    secrets: [key, {source: second, target: own, uid: "5", gid: "6", mode: 0400}]
    configs: [{source: settings, target: /etc/app/settings, uid: "7", mode: 0640}]
    volumes:
      - data:/www
      - {type: tmpfs, target: /scratch}
      - {type: bind, source: /etc/passwd, target: /host-file, read_only: true}
    deploy: {<<: *worker, replicas: 2}
  inner:
    <<: *common
    hostname: inner-host
    environment: {TASK: inner}
    networks: [closed, small]
    deploy: *worker
  sick:
    <<: *common
    hostname: sick-host
    environment: {TASK: sick}
    healthcheck: {test: [CMD, "false"], interval: 1h}
    networks: [front]
    deploy: *worker
  apart:
    <<: *common
    environment: {TASK: apart}
    networks: [other]
    deploy: *worker
networks:
  front: {attachable: true}
  small: {driver_opts: {com.docker.network.driver.mtu: "1200"}}
  closed: {internal: true}
  other: {}
volumes:
  data: {name: "across-{{.Task.Slot}}"}
secrets:
  key: {file: ./payload}
  second: {file: ./payload}
configs:
  settings: {file: ./payload}
`;

/** Prints, for each name, the containers that answer at its addresses. Unknown names time out upstream. */
const WHO = `exec 2>/dev/null
for NAME in "$@"; do
  ADDRESSES=$(timeout 2 nslookup -type=a "$NAME." | sed -n '3,$s/^Address: //p')
  FOUND=$(for A in $ADDRESSES; do
    timeout 10 wget -qO- "http://$A/" | grep -o 'task=[a-z0-9]*' || echo unreachable
  done | sort | xargs)
  echo "$NAME: \${FOUND:-none}"
done
`;

/** Prints the MTU of the interface that leads to each name. */
const MTU = `for NAME in "$@"; do
  ADDRESS=$(nslookup -type=a "$NAME." | sed -n '3,$s/^Address: //p' | head -1)
  DEVICE=$(ip route get "$ADDRESS" | sed -n 's/.* dev \\([^ ]*\\).*/\\1/p')
  echo "$NAME: $(cat /sys/class/net/$DEVICE/mtu)"
done
`;

const onWorker = { host: 2 };
const container = (name: string, save: string, host: number) =>
  setup(`docker ps -q --filter name=^across_${name}`, { save, host, until: /\w/ });
const address = (of: string, network: string, save: string) =>
  setup(`docker inspect -f '{{.NetworkSettings.Networks.across_${network}.IPAddress}}' ${of}`, {
    save,
    ...onWorker,
  });
const who = (from: string, names: string, options: StepOptions = {}) =>
  sh(`docker exec -i ${from} sh -s ${names} < who.sh`, options);
/** Names spread to other hosts with a delay, so the step repeats until all of them answer. */
const found = (from: string, names: string, options: StepOptions = {}) =>
  who(from, names, { until: /^(?:\S+:(?: task=\w+)+\n?)+$/, ...options });
const gone = (name: string) => who("$probe", name, { until: /: none/ });
const pointer = (to: string) => sh(`docker exec $probe nslookup ${to} | grep -o 'name = .*'`);
const inPeer = (line: string) => sh(`docker exec $peer sh -c '${line}'`, onWorker);

const START = [
  setup("docker stack deploy -d --resolve-image never -c stack.yaml across"),
  container("probe", "probe", 1),
  container("peer.1", "peer", 2),
  ...["inner", "sick", "apart"].map((name) => container(name, `${name}box`, 2)),
  address("$peer", "front", "peerip"),
  address("$apartbox", "other", "apartip"),
  setup("docker inspect -f '{{slice .Name 1}}' $peer", { save: "peername", ...onWorker }),
];

const TASK_NAMES = [
  found("$probe", "member-1 member-2 MEMBER-1 member-1.across_front $peer $peername inner-host"),
  found("$probe", "peer across_peer pool peer.across_front inner.across_closed inner.across_small"),
  found("$probe", "tasks.peer tasks.across_peer tasks.pool tasks.peer.across_front"),
  found("$peer", "probe tasks.probe $probe member-2", onWorker),
  found("$innerbox", "probe.across_closed", onWorker),
  who("$probe", "sick tasks.sick sick-host apart peer.across_small"),
  setup("docker inspect -f '{{slice .Name 1}}' $sickbox", { save: "sickname", ...onWorker }),
  who("$probe", "$sickname"),
  pointer("$peerip"),
];

const REACHABILITY = [
  sh("docker exec -i $probe sh -s peer inner.across_small inner.across_closed < mtu.sh"),
  // Larger than every MTU, so it is fragmented.
  sh(
    "docker exec $probe ping -c 1 -W 10 -s 3000 inner.across_small | grep -o '[0-9]*% packet loss'",
  ),
  sh("docker exec $probe ping -c 1 -W 1 $apartip | grep -o '[0-9]*% packet loss'"),
  sh("docker run --rm lab:latest ping -c 1 -W 1 $peerip | grep -o '[0-9]*% packet loss'"),
  // The server sees the caller's own address.
  sh(
    "docker exec $probe sh -c 'nslookup $(wget -qO- member-1 | grep -o \"10[.0-9]*\")' | grep -o 'name = across_[a-z]*'",
  ),
];

const SETTINGS = [
  inPeer('grep -v -e "^#" -e "^$" /etc/resolv.conf'),
  sh("docker exec $probe grep -v -e '^#' -e '^$' /etc/resolv.conf"),
  inPeer("hostname; hostname -i; cat /etc/hostname /etc/hosts"),
  inPeer("env | sort; id; umask"),
  inPeer(
    'stat -c "%n %F %a %u %g" /run/secrets/* /etc/app /etc/app/settings /www /www/cgi-bin/* /scratch /host-file',
  ),
  inPeer(
    'grep -E " /(www|scratch|host-file|etc/app/settings|run/secrets/[a-z]*) " /proc/mounts | cut -d" " -f2,4 | cut -d, -f1 | sort',
  ),
];

/**
 * Swarm 20.10 cannot rename such a container or resolve a generated name: test/lab/services/names.test.ts covers both.
 */
const PLAIN_CONTAINERS = [
  setup(
    "docker run -d --network across_front --name plain --hostname plain-host --network-alias plain-alias -e TASK=plain lab:latest | cut -c1-12",
    { save: "plainbox", ...onWorker },
  ),
  address("plain", "front", "plainip"),
  found("$probe", "plain plain-host plain-alias $plainbox plain.across_front"),
  found("plain", "probe tasks.probe $probe", onWorker),
  pointer("$plainip"),
  setup("docker stop plain", onWorker),
  gone("plain"),
  gone("plain-alias"),
  setup("docker start plain", onWorker),
  found("$probe", "plain plain-host plain-alias"),
  sh("docker rm -f plain", { ignored: true, ...onWorker }),
];

/** One case, because deploying the stack takes longer than all observations. */
export const ACROSS_CASES: readonly Case[] = [
  {
    name: "across: names, reachability and settings inside containers",
    files: { "stack.yaml": STACK, "who.sh": WHO, "mtu.sh": MTU, payload: "text" },
    steps: [...START, ...TASK_NAMES, ...REACHABILITY, ...SETTINGS, ...PLAIN_CONTAINERS],
  },
];
