/** Volumes, variables, names, start order, restarts, builds and container options. */
import { built, type ComposeCase, dockerfile, once, thenServe } from "./case.ts";

const app = (service: Record<string, unknown>) => ({ app: service });
const V = { volumes: { vv: {} } };
const ROW = { app: "echo 1 > /m/v/row" };
const onV = { volumes: ["vv:/m/v"] };
const afterInit = { depends_on: { init: { condition: "service_completed_successfully" } } };
const reaches = (...names: string[]) =>
  `for name in ${names.join(" ")}; do timeout 5 wget -qO /dev/null $name || exit 1; echo $name; done`;
const COUNT = "echo run >> /m/v/runs; n=$(wc -l < /m/v/runs)";
const chain = (version: number) => ({
  first: { ...once(`sleep 1; echo first ${version} >> /m/v/log`), ...onV },
  second: {
    ...once(`echo second ${version} >> /m/v/log`),
    depends_on: { first: { condition: "service_completed_successfully" } },
    ...onV,
  },
  app: { depends_on: { second: { condition: "service_completed_successfully" } }, ...onV },
});
const NOT_REPEATED = {
  reason: "A step that has completed could undo later writes, so only a new version of it runs.",
  lines: /^task: Exited \(0\)/,
  announced: /_task does not run again/,
};

const VOLUMES: ComposeCase[] = [
  { name: "a named volume", services: app(onV), top: V, write: ROW },
  {
    name: "a volume with its own name",
    services: app(onV),
    top: { volumes: { vv: { name: "differential-own" } } },
    write: ROW,
  },
  {
    name: "a volume starts with the image's files",
    services: app({ ...built(), ...onV }),
    top: V,
    files: {
      Dockerfile: dockerfile(
        "RUN mkdir -p /m/v && echo 1 > /m/v/seed && chown -R 999:999 /m/v && chmod 700 /m/v",
      ),
    },
  },
  {
    name: "nocopy",
    services: app({
      volumes: [{ type: "volume", source: "vv", target: "/www", volume: { nocopy: true } }],
    }),
    top: V,
    probe: "ls /www",
  },
  {
    name: "a volume that the image declares",
    isShort: true,
    services: app(built()),
    files: { Dockerfile: dockerfile("VOLUME /m/v") },
    write: ROW,
  },
  {
    name: "a volume that the image declares below a named one",
    services: app({ ...built(), volumes: ["vv:/m"] }),
    top: V,
    files: { Dockerfile: dockerfile("VOLUME /m/v") },
    write: ROW,
  },
  {
    name: "an anonymous volume",
    services: app({ volumes: ["/m/v"] }),
    write: ROW,
    differs: {
      reason:
        "Projects list a path alone to hide a directory, such as node_modules, which must follow the image.",
      lines: /\/m\/v\/row/,
      announced: /an anonymous volume starts empty with every new task/,
    },
  },
  {
    name: "a reader of two writers' volumes",
    services: {
      shop: { volumes: ["aa:/m/out"] },
      blog: { volumes: ["bb:/m/out"] },
      web: { volumes: ["aa:/m/a:ro", "bb:/m/b:ro"] },
    },
    top: { volumes: { aa: {}, bb: {} } },
    write: { shop: "echo 1 > /m/out/shop", blog: "echo 1 > /m/out/blog" },
  },
  {
    name: "volumes_from",
    services: { app: onV, side: { volumes_from: ["app:ro"] } },
    top: V,
    write: ROW,
  },
  {
    name: "a renamed service",
    services: app(onV),
    top: V,
    write: ROW,
    update: { services: { renamed: onV } },
  },
  {
    name: "a volume moves to another path",
    services: app(onV),
    top: V,
    write: ROW,
    update: { services: app({ volumes: ["vv:/m/other"] }) },
  },
  {
    name: "a tmpfs",
    services: app({ tmpfs: ["/m/t:size=1m,mode=755"] }),
    write: { app: "echo 1 > /m/t/gone" },
  },
  {
    name: "a read-only root",
    services: app({ read_only: true, ...onV }),
    top: V,
    write: ROW,
    probe: "touch /x 2>/dev/null || echo read-only",
  },
  { name: "a file of the host", services: app({ volumes: ["/etc/debian_version:/m/version:ro"] }) },
];

const VALUES: ComposeCase[] = [
  {
    name: "variables in a map",
    services: app({
      environment: { A: "a b", N: 1, T: "true", E: "", M: "x\ny", U: "ü", B: "{{ a }}" },
    }),
  },
  {
    name: "variables in a list",
    services: app({ environment: ["A=b=c", "FROM_SHELL", "UNSET", "D=$$HOME"] }),
    env: { FROM_SHELL: "s" },
  },
  {
    name: "interpolation",
    services: app({
      environment: {
        A: "${X}",
        B: "${NO:-d}",
        C: "${NO:-${X}}",
        D: "${X:+set}",
        E: "${EMPTY-d}",
        P: "${S}",
      },
    }),
    files: { ".env": "X=1\nEMPTY=\nS=file\n" },
    env: { S: "shell" },
    update: { files: { ".env": "X=2\nEMPTY=\n" } },
  },
  {
    name: "env files",
    services: app({
      env_file: ["a.env", "b.env", { path: "no.env", required: false }],
      environment: { C: "own" },
    }),
    files: {
      "a.env": "A='q $x'\nB=1 # note\nC=1\nexport D=\"l\\nm\"\n",
      "b.env": "B=2\r\nE=${B}x\r\n",
    },
    update: { files: { "b.env": "B=3\n" } },
  },
  {
    name: "--env-file",
    services: app({ environment: { A: "${A}" } }),
    files: { ".env": "A=1", prod: "A=2" },
    args: ["--env-file", "prod"],
  },
  {
    name: "an override file",
    services: app({ environment: { A: "1", B: "1" } }),
    files: {
      "compose.override.yaml": "services: {app: {environment: {B: '2'}, working_dir: /tmp}}",
    },
  },
  {
    name: "extends",
    services: app({ extends: { file: "base/b.yaml", service: "b" }, environment: { B: "2" } }),
    files: {
      "base/b.yaml": "services: {b: {environment: {A: '1', B: '1'}, volumes: ['./d:/m/d:ro']}}",
      "base/d/a": "1",
    },
  },
  {
    name: "include",
    services: app({}),
    top: { include: ["sub/c.yaml"] },
    files: {
      "sub/c.yaml":
        "services: {db: {image: 'lab:latest', restart: always, environment: {A: '${A}'}}}",
      "sub/.env": "A=sub",
    },
    probe: reaches("db"),
  },
  {
    name: "profiles",
    services: { app: {}, on: { profiles: ["on"] }, off: { profiles: ["off"] } },
    args: ["--profile", "on"],
  },
  {
    name: "a command as a string",
    services: app({ command: `sh -c 'echo "a  b" $$0 > /tmp/out; exec serve' "#c"` }),
    probe: "cat /tmp/out",
  },
  {
    name: "an entrypoint clears the image's command",
    services: app({ entrypoint: ["sh", "-c", "echo $$0 $$# > /tmp/out; exec serve"] }),
    probe: "cat /tmp/out",
  },
  {
    name: "secrets and configs",
    services: app({
      secrets: ["s", { source: "e", target: "/m/e" }],
      configs: [{ source: "c", target: "/m/c" }],
    }),
    top: {
      secrets: { s: { file: "s.txt" }, e: { environment: "E" } },
      configs: { c: { content: "v=${E}" } },
    },
    files: { "s.txt": "one\n" },
    env: { E: "e" },
    probe: "cat /run/secrets/s",
    update: { files: { "s.txt": "two\n" } },
  },
];

const NAMES: ComposeCase[] = [
  {
    name: "service names",
    services: { app: {}, "db.main": {}, my_cache: {} },
    probe: reaches("app", "db.main", "my_cache"),
  },
  {
    name: "container_name",
    services: { app: {}, db: { container_name: "differential-db" } },
    probe: reaches("differential-db"),
  },
  {
    name: "aliases and links",
    services: { app: { links: ["db:sql"] }, db: { networks: { default: { aliases: ["store"] } } } },
    probe: `${reaches("store")}; [ $(hostname) ] && (${reaches("db")})`,
  },
  {
    name: "hostname",
    services: { app: { hostname: "front" }, db: { hostname: "back", domainname: "example.test" } },
    probe: `hostname; ${reaches("back", "front")}`,
  },
  {
    name: "extra_hosts",
    services: app({ extra_hosts: ["old:192.0.2.1", "new=192.0.2.2"] }),
    probe: "grep 192.0.2 /etc/hosts | sort",
  },
  {
    name: "separate networks",
    services: {
      web: { networks: ["front"] },
      app: { networks: ["front", "back"] },
      db: { networks: ["back"] },
    },
    top: { networks: { front: {}, back: { internal: true } } },
    probe: `${reaches("app")}; for name in web db; do timeout 2 wget -qO /dev/null $name 2>/dev/null && echo $name; done; true`,
  },
  { name: "no network", services: app({ network_mode: "none" }), probe: "ls /sys/class/net" },
  { name: "a removed service", services: { app: {}, old: {} }, update: { services: app({}) } },
];

const LIFECYCLE: ComposeCase[] = [
  {
    name: "a service waits for a healthy one",
    services: {
      db: {
        command: thenServe("sleep 2; [ -s /m/v/log ] || echo db >> /m/v/log"),
        healthcheck: { test: "wget -qO- 127.0.0.1", interval: "1s", start_period: "60s" },
        ...onV,
      },
      app: {
        command: thenServe("grep -q app /m/v/log || echo app >> /m/v/log"),
        depends_on: { db: { condition: "service_healthy" } },
        ...onV,
      },
    },
    top: V,
    probe: "grep -q app /m/v/log && cat /m/v/log",
  },
  {
    name: "a chain of jobs runs once for each change",
    services: chain(1),
    update: { services: chain(2) },
    top: V,
    probe: "cat /m/v/log",
  },
  {
    name: "a new volume gets the image's files before a job writes to it",
    isShort: true,
    services: {
      init: { ...once("echo settings > /m/v/config"), ...onV },
      app: { ...built(), ...afterInit, ...onV },
    },
    top: V,
    files: { Dockerfile: dockerfile("RUN mkdir -p /m/v && echo page > /m/v/index") },
  },
  ...["vv", "./data"].map(
    (source): ComposeCase => ({
      name: `a new volume keeps the owner that a job gives it: ${source}`,
      services: {
        init: { ...once("chown 1000:1000 /m/v"), volumes: [`${source}:/m/v`] },
        app: { ...built(), ...afterInit, volumes: [`${source}:/m/v`] },
      },
      top: V,
      files: { Dockerfile: dockerfile("RUN mkdir -p /m/v") },
      probe: "stat -c %u:%g /m/v",
    }),
  ),
  {
    name: "a health check that uses the service's own name",
    services: app({ healthcheck: { test: "timeout 2 wget -qO /dev/null app", interval: "1s" } }),
    probe: reaches("app"),
  },
  {
    name: "files outside volumes",
    services: app({ command: thenServe("mkdir -p /m; echo start >> /m/starts") }),
    differs: {
      reason: "As in Swarm, a task is never started again, but replaced.",
      lines: /\/m\/starts/,
      announced: /files outside volumes/,
    },
  },
  {
    name: "an optional dependency",
    services: {
      app: { depends_on: { off: { condition: "service_started", required: false } } },
      off: { profiles: ["off"] },
    },
  },
  {
    name: "a service that runs once",
    services: { task: { ...once("echo 1 > /m/v/row"), ...onV }, app: onV },
    top: V,
    probe: "cat /m/v/row",
    differs: NOT_REPEATED,
  },
  {
    name: "on-failure restarts until it succeeds",
    services: {
      task: {
        ...once(`[ -e /m/v/done ] && exit; ${COUNT}; [ $n -ge 2 ] && touch /m/v/done`),
        restart: "on-failure",
        ...onV,
      },
      app: onV,
    },
    top: V,
    probe: "ls /m/v/done",
    differs: NOT_REPEATED,
  },
  {
    name: "always restarts after an exit with 0",
    services: app({
      command: thenServe(`[ -e /m/v/again ] || { touch /m/v/again; exit 0; }`),
      restart: "always",
      ...onV,
    }),
    top: V,
  },
  {
    name: "the stop signal",
    services: app({
      command: ["sh", "-c", "trap 'touch /m/v/usr1; exit' USR1; sleep 9999 & wait"],
      stop_signal: "SIGUSR1",
      stop_grace_period: "10s",
      ...onV,
    }),
    top: V,
  },
  { name: "no replicas", services: { app: {}, off: { deploy: { replicas: 0 } } } },
  {
    name: "a change of scale",
    services: app({ scale: 2 }),
    update: { services: app({ scale: 3 }) },
  },
];

const BUILDS: ComposeCase[] = [
  {
    name: "build arguments and a target",
    services: app(built({ context: ".", target: "prod", args: { V: "1" } })),
    files: {
      Dockerfile: "FROM lab:latest AS prod\nARG V\nENV BUILT=$V\nFROM prod\nENV BUILT=last\n",
    },
  },
  {
    name: "a build context",
    services: app(built("src")),
    files: {
      "src/Dockerfile": dockerfile("COPY . /m/"),
      "src/.dockerignore": "*.log",
      "src/a.log": "x",
      "src/run": { text: "1", mode: 0o755 },
      "src/l": { link: "run" },
    },
    update: { files: { "src/run": { text: "2", mode: 0o755 } } },
    differs: {
      reason: "The cluster's builder hides its own Dockerfile with a .dockerignore.",
      lines: /\/m\/\.dockerignore/,
      announced: /except \.dockerignore/,
    },
  },
  {
    name: "a worker runs another service's build",
    services: {
      app: { build: ".", image: "localhost/differential-app" },
      worker: { image: "localhost/differential-app", pull_policy: "never" },
    },
    files: { Dockerfile: dockerfile("ENV BUILT=1") },
    update: { files: { Dockerfile: dockerfile("ENV BUILT=2") } },
  },
  {
    name: "the image's user and directory",
    services: app(built()),
    files: { Dockerfile: dockerfile("ENV PORT=8080", "WORKDIR /m/w", "USER 7:8") },
  },
];

const OPTIONS: ComposeCase[] = [
  {
    name: "user, groups and directory",
    services: app({
      user: "5:6",
      group_add: ["7"],
      working_dir: "/tmp",
      environment: { PORT: "8080" },
    }),
  },
  {
    name: "capabilities",
    services: app({
      cap_drop: ["ALL"],
      cap_add: ["NET_BIND_SERVICE", "CHOWN"],
      security_opt: ["no-new-privileges:true"],
    }),
    probe: "grep -E 'CapEff|NoNewPrivs' /proc/1/status",
  },
  {
    name: "ulimits and sysctls",
    services: app({
      ulimits: { nofile: { soft: 500, hard: 600 } },
      sysctls: { "net.core.somaxconn": 777 },
    }),
    probe: "ulimit -n; cat /proc/sys/net/core/somaxconn",
  },
  {
    name: "init and shm_size",
    services: app({ init: true, shm_size: "8m" }),
    probe: "cat /proc/1/comm; df -k /dev/shm",
  },
  {
    name: "a terminal",
    services: app({ tty: true, stdin_open: true }),
    probe: "readlink /proc/1/fd/1",
  },
  {
    name: "a device",
    services: app({ devices: ["/dev/zero:/dev/mine"] }),
    probe: "head -c 2 /dev/mine | od",
  },
];

export const SERVICE_CASES = [...VOLUMES, ...VALUES, ...NAMES, ...LIFECYCLE, ...BUILDS, ...OPTIONS];
