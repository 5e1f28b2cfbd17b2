/** Tests that errors and warnings give the position, key, value and remedy. */
import { expect, test } from "bun:test";
import { compose, fileOf, problemsOf } from "./compose-of.ts";

/** Each case is inserted at line 4, column 5. */
test.each([
  ["imagee: x", "a.yml:4:5: services.web.imagee: unknown key: did you mean image?"],
  ["hostnam: x", "a.yml:4:5: services.web.hostnam: unknown key: did you mean hostname?"],
  ["qqqqqqqq: x", "a.yml:4:5: services.web.qqqqqqqq: unknown key: remove it, or prefix it with x-"],
  ["extends: b", "a.yml:4:5: services.web.extends: not supported: use shoal deploy"],
  ["hostname: [a]", "a.yml:4:15: services.web.hostname: must be a string"],
  ["labels: a", 'services.web.labels is "a": must be a map (`key: value`)'],
  ["ports: 80", 'services.web.ports is "80": must be a list (`- value`)'],
  [
    "ports: ['80:x']",
    'a.yml:4:13: services.web.ports[0] is "80:x": must be [published:]target[/protocol]',
  ],
  ["ports: ['80-81:90-92']", "with single ports or equally long ranges (such as 8000-8010)"],
  ["ports: ['80:80/icmp']", "services.web.ports[0].protocol"],
  [
    "ports: [{target: 70000}]",
    'a.yml:4:22: services.web.ports[0].target is "70000": must be an integer from 1 to 65535',
  ],
  ["ports: [{published: 80}]", "services.web.ports[0]: `target` is required"],
  [
    "ports: [{target: 80, mode: hst}]",
    'services.web.ports[0].mode is "hst": must be ingress or host',
  ],
  [
    "ports: ['1-60000:1-60000']",
    'services.web.ports[0] is "1-60000:1-60000": must be [published:]target',
  ],
  [
    "volumes: ['data:/d']",
    'services.web.volumes[0].source is "data": undefined volume: add `data:` to the top-level volumes',
  ],
  [
    "volumes: ['./a:/d']",
    'services.web.volumes[0].source is "./a": cannot resolve the path: use an absolute path',
  ],
  ["volumes: ['/a:/d:wrong']", "unknown option wrong: use ro, rw, nocopy, z or Z"],
  [
    "volumes: [{type: bind, target: /d}]",
    "a bind mount requires a source: add the path on the node",
  ],
  [
    "volumes: [{type: tmpfs, target: /d, volume: {nocopy: true}}]",
    "volume options do not apply to a mount of type tmpfs: remove them",
  ],
  [
    "volumes: [{type: cluster, source: a, target: /d}]",
    "cluster volumes (CSI) are not supported: use a volume driver",
  ],
  ["networks: [a]", "services.web.networks.a: undefined network"],
  [
    "networks: [default]\nnetwork_mode: host",
    'a.yml:5:19: services.web.network_mode is "host": network_mode and networks cannot be combined',
  ],
  ["network_mode: service:db", "the tasks may run on different nodes"],
  ["volumes_from: [db]", "or container:<name> for a container on the node"],
  [
    "secrets: [a]",
    'services.web.secrets[0].source is "a": not defined: add `a:` to the top-level secrets',
  ],
  [
    "env_file: no.env",
    'services.web.env_file.path is "no.env": the file does not exist, or the client did not send it',
  ],
  ["command: it's", 'services.web.command is "it\'s": unclosed quote'],
  [
    "stop_grace_period: 10",
    'services.web.stop_grace_period is "10": must be a duration with a unit, such as 1m30s',
  ],
  ["shm_size: 5zb", 'services.web.shm_size is "5zb": must be a size such as 50m or 1gb'],
  ["tty: maybe", 'services.web.tty is "maybe": must be true or false'],
  [
    "restart: never",
    'services.web.restart is "never": must be "no", always, unless-stopped or on-failure[:attempts]',
  ],
  ["healthcheck: {test: [a]}", "must start with NONE, CMD or CMD-SHELL"],
  [
    "healthcheck: {test: a, disable: true}",
    "test and disable cannot be combined: remove one of them",
  ],
  ["deploy: {mode: many}", "must be replicated or global or replicated-job or global-job"],
  [
    "deploy: {mode: global, replicas: 2}",
    'services.web.deploy.replicas is "2": a global service runs one task per node and cannot set a replica count',
  ],
  ["deploy: {update_config: {parallelism: 9007199254740993}}", "from 0 to 9007199254740991"],
  ["deploy: {replicas: two}", "must be an integer of at least 0"],
  [
    "deploy: {resources: {limits: {cpu: 1}}}",
    "services.web.deploy.resources.limits.cpu: unknown key: did you mean cpus?",
  ],
  ["deploy: {resources: {limits: {cpus: 0.0000000001}}}", "must be a number of CPUs such as 0.5"],
  ["deploy: {update_config: {max_failure_ratio: 2}}", "must be a number from 0 to 1"],
  ["pid: container", 'services.web.pid is "container": must be host or container:<name>'],
  ["devices: [dev/a]", "must be /dev/host[:/dev/container][:rwm]"],
  ["pull_policy: build", "nodes do not build images"],
  ["pull_policy: hourly", "must be always, missing, never, daily"],
  ["dns: dns.example", 'invalid DNS server "dns.example": use an IP address'],
  [
    "ulimits: {a: {soft: 1}}",
    "services.web.ulimits.a: must be a number, or a map with soft and hard",
  ],
])("rejects %s", (lines, problem) => {
  expect(problemsOf(fileOf(lines)).join("\n")).toContain(problem);
});

test.each([
  [
    "services:\n  a: {build: .}\n",
    "a.yml:2:6: services.a: `build` is not supported without `image`: build the image, push it",
  ],
  ["services:\n  a: {}\n", "services.a: `image` is required"],
  ["services: {}\n", "services: no services are defined: add a service under `services:`"],
  ["version: '3'\n", "no services are defined: add a service under `services:`"],
  ["services:\n  a: nginx\n", 'services.a is "nginx": must be a map that includes `image`'],
  ["service:\n  a: {image: x}\n", "a.yml:1:1: service: unknown key: did you mean services?"],
  ["include: [x]\n", "include: not supported: use shoal deploy, or pass each file with -c"],
  [
    "services:\n  a b: {image: x}\n",
    "services.a b: a service name may contain only letters, digits",
  ],
])("rejects the file %j", (text, problem) => {
  expect(problemsOf(text).join("\n")).toContain(problem);
});

test("reports up to 20 problems from all files, in file order", () => {
  const first = fileOf("tty: maybe\nports: ['x']");
  const second = "services:\n  web:\n    shm_size: x\n";
  expect(problemsOf([first, second]).map((line) => line.split(" ")[0])).toEqual([
    "a.yml:4:10:",
    "a.yml:5:13:",
    "b.yml:3:15:",
  ]);
  const many = fileOf(Array.from({ length: 30 }, (_, i) => `zzzzzzz${i}: 1`).join("\n"));
  expect(problemsOf(many)).toHaveLength(20);
  expect(problemsOf(many).at(-1)).toBe("… and 11 more problems: fix the problems above first");
  const services = Array.from({ length: 501 }, (_, i) => `  a${i}: {image: x}`).join("\n");
  expect(problemsOf(`services:\n${services}`)[0]).toContain(
    "more than 500 services are defined: split the stack",
  );
});

test.each([
  [
    "container_name: x",
    "a.yml:4:5: services.web.container_name: ignored: containers are named after their tasks",
  ],
  ["build: .", "services.web.build: ignored: deploying a stack does not build images"],
  ["profiles: [a]", "services.web.profiles: ignored: all services are deployed"],
  ["ports: ['127.0.0.1:80:80']", "services.web.ports[0]: the address 127.0.0.1 is ignored"],
  [
    "environment: {PASSWORD: 0123}",
    "services.web.environment.PASSWORD: the value is read as a number: quote",
  ],
  [
    "environment: {V: 1.10}",
    "services.web.environment.V: 1.10 is read as the number 1.1: quote the value",
  ],
  [
    "networks: {default: {ipv6_address: '::1'}}",
    "services.web.networks.default.ipv6_address: ignored",
  ],
])("warns about %s", (lines, warning) => {
  expect(compose(fileOf(lines)).warnings.join("\n")).toContain(warning);
});

test("a matching name, extensions and version cause no warning", () => {
  const top = "name: s\nversion: '3'\nx-a: [1]\n";
  expect(compose(fileOf("x-b: 1\ndeploy: {x-c: 2}", top)).warnings).toEqual([]);
  expect(compose(fileOf("", "name: other\n")).warnings).toEqual([
    "a.yml:5:1: name: ignored: the stack is deployed under the name s",
  ]);
});

test("services are sorted by name", () => {
  const { model } = compose("services:\n  z: {image: x}\n  a: {image: x}\n");
  expect(model.services.map(({ Name }) => Name)).toEqual(["s_a", "s_z"]);
});
