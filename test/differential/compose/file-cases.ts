/** Relative bind mounts. The standard probe lists everything below /m. */
import { built, type ComposeCase, dockerfile, once, thenServe } from "./case.ts";

const app = (...volumes: unknown[]) => ({ app: { volumes } });
const directory = { isDirectory: true } as const;
const TRY_WRITE = "touch /m/d/new 2>/dev/null && echo writable && rm /m/d/new || echo read-only";
const KEY = "-----BEGIN PRIVATE KEY-----";

export const FILE_CASES: ComposeCase[] = [
  {
    name: "a file",
    services: app("./a.conf:/m/a.conf:ro"),
    files: { "a.conf": "1" },
    update: { files: { "a.conf": "2" } },
  },
  {
    name: "an executable entrypoint",
    services: { app: { entrypoint: "/m/run", volumes: ["./run:/m/run:ro"] } },
    files: { run: { text: "#!/bin/sh\nexec serve\n", mode: 0o750 } },
  },
  {
    name: "a private file of another user",
    services: app("./k.key:/m/k:ro"),
    files: { "k.key": { text: KEY, mode: 0o600, uid: 999 } },
  },
  { name: "an empty file", services: app("./e:/m/e:ro"), files: { e: "" } },
  {
    name: "a file of 3 MB",
    services: app("./big:/m/big:ro"),
    files: { big: { bytes: 3e6 } },
    update: { files: { big: { bytes: 2e6 } } },
  },
  {
    name: "a file that says rw",
    services: app("./db.json:/m/db.json:rw"),
    files: { "db.json": "{}" },
    write: { app: "echo row >> /m/db.json" },
  },
  {
    name: "a file that says neither ro nor rw",
    services: app("./a:/m/a"),
    files: { a: "1" },
    probe: "(: >> /m/a) 2>/dev/null && echo writable || echo read-only",
    differs: {
      reason: "Most such files are settings, and a volume would tie their service to one node.",
      lines: /writable|read-only/,
      announced: /\.\/a is mounted read-only: add :ro to confirm that, or add :rw/,
    },
  },
  {
    name: "a read-only directory with modes, owners, links and empty directories",
    services: app("./d:/m/d:ro"),
    files: {
      "d/a": "1",
      "d/gone": "1",
      "d/bin/x": { text: "x", mode: 0o4755 },
      "d/other": { text: "o", uid: 33, mode: 0o640 },
      "d/conf.d": directory,
      "d/tmp": { ...directory, mode: 0o1777 },
      "d/link": { link: "a" },
      "d/dangling": { link: "/run/app.sock" },
    },
    probe: TRY_WRITE,
    update: { files: { "d/a": "2", "d/gone": null, "d/link": { link: "bin" } } },
  },
  {
    name: "unusual names",
    services: app("./d:/m/d:ro"),
    files: {
      "d/a b": "1",
      "d/ü:é": "2",
      "d/{{x}}": "3",
      "d/.hidden": "4",
      [`d/${"n".repeat(200)}`]: "5",
    },
  },
  {
    name: "a directory of 1,500 files and 12 MB",
    services: app("./d:/m/d:ro"),
    files: Object.fromEntries(
      Array.from({ length: 1_500 }, (_, i) => [`d/${i % 7}/${i}`, { bytes: 8_000 + i }]),
    ),
    update: { files: { "d/0/0": "changed" } },
  },
  {
    name: "a directory hides the image's files",
    services: app("./d:/www:ro"),
    files: { "d/index.html": "hi" },
    probe: "ls /www; wget -qO- 127.0.0.1",
  },
  {
    name: "links between two mounted directories",
    services: app("./on:/m/on:ro", "./all:/m/all:ro"),
    files: { "all/site": "s", "on/site": { link: "../all/site" } },
    probe: "cat /m/on/site",
  },
  {
    name: "a link to a directory that is not mounted",
    services: app("./on:/m/on:ro"),
    files: { "all/site": "s", "on/site": { link: "../all/site" } },
    differs: {
      reason:
        "A link to another part of the project may lead nowhere in the container, so its target is sent.",
      lines: /\/m\/on\/site/,
      announced: /on\/site is sent as a copy/,
    },
  },
  {
    name: "a secret in a read-only directory",
    services: app("./d:/m/d:ro"),
    files: { "d/a": "1", "d/tls/key.pem": { text: KEY, mode: 0o600 }, "d/.env": "A=1" },
  },
  {
    name: "a file inside a read-only directory",
    services: app("./d:/m/d:ro", "./o:/m/d/a:ro"),
    files: { "d/a": "1", "d/b": "1", o: "2" },
  },
  {
    name: "a volume inside a read-only directory",
    services: app("./d:/m/d:ro", "vv:/m/d/up"),
    top: { volumes: { vv: {} } },
    files: { "d/a": "1", "d/up": directory },
    write: { app: "echo 1 > /m/d/up/f" },
  },
  {
    name: "the project's directory",
    services: { app: { volumes: [".:/src:ro"] } },
    files: { "lib/a": "1" },
    probe: "cat /src/lib/a; ls /src",
  },
  {
    name: "a directory beside the project",
    services: app("../beside:/m/d:ro"),
    files: { "../beside/a": "1" },
  },
  {
    name: "the long syntax",
    services: app({ type: "bind", source: "./d", target: "/m/d", read_only: true }),
    files: { "d/a": "1" },
  },
  { name: "a path below $PWD", services: app("${PWD}/d:/m/d:ro"), files: { "d/a": "1" } },
  {
    name: "a missing directory",
    services: app("./data:/m/d"),
    write: { app: "echo 1 > /m/d/row" },
  },
  {
    name: "a writable directory of a user other than root",
    services: { app: { user: "1000:1000", environment: { PORT: "8080" }, volumes: ["./d:/m/d"] } },
    files: { "d/README": "1", "d/old": "1" },
    write: { app: "echo 1 > /m/d/upload; mkdir /m/d/sub" },
    update: { files: { "d/README": "2", "d/old": null, "d/added/x": "x" } },
    probe: TRY_WRITE,
  },
  {
    name: "a writable directory of the image's named user",
    services: { app: { ...built(), environment: { PORT: "8080" }, volumes: ["./d:/m/d"] } },
    files: {
      Dockerfile: dockerfile("RUN echo web:x:1000:1000::/:/bin/sh >> /etc/passwd", "USER web"),
      "d/README": "1",
    },
    probe: TRY_WRITE,
  },
  {
    name: "an empty directory of a user other than root",
    services: { app: { user: "1000:1000", environment: { PORT: "8080" }, volumes: ["./d:/m/d"] } },
    files: { d: directory },
    write: { app: "echo 1 > /m/d/upload" },
  },
  {
    name: "empty directories that were prepared for a server's workers",
    services: app("./open:/m/open", "./owned:/m/owned"),
    files: { open: { ...directory, mode: 0o777 }, owned: { ...directory, uid: 33 } },
  },
  {
    name: "a directory loses its last project file",
    services: { app: { user: "1000:1000", environment: { PORT: "8080" }, volumes: ["./d:/m/d"] } },
    files: { "d/debug.conf": "1" },
    update: { files: { "d/debug.conf": null } },
  },
  {
    name: "directories that placeholders keep",
    isInGit: true,
    services: app("./storage:/m/d"),
    files: { "storage/logs/.gitignore": "*\n!.gitignore\n", "storage/cache/views/.gitkeep": "" },
    write: { app: "echo line > /m/d/logs/app.log" },
  },
  {
    name: "an entrypoint that changes owners and settings",
    services: {
      app: {
        command: thenServe("chown -R 911:911 /m/d; sed -i s/X/Y/ /m/d/conf"),
        volumes: ["./d:/m/d"],
      },
    },
    files: { "d/conf": "X", "d/other": "1" },
    update: { files: { "d/other": "2" } },
  },
  {
    name: "a file that both sides change",
    services: {
      app: {
        command: thenServe("sed -i s/X/Y/ /m/d/conf"),
        volumes: ["./d:/m/d"],
        deploy: { labels: { "shoal.project.on-conflict": "replace" } },
      },
    },
    files: { "d/conf": "X1" },
    update: { files: { "d/conf": "X2" } },
  },
  {
    name: "a service changes a project file",
    services: app("./d:/m/d"),
    files: { "d/db": "seed", "d/a": "1" },
    write: { app: "echo row >> /m/d/db" },
    update: { files: { "d/a": "2" } },
  },
  {
    name: "a service deletes project files",
    services: app("./d:/m/d"),
    files: { "d/install/run": "1", "d/a": "1" },
    write: { app: "rm -r /m/d/install" },
    update: { files: { "d/a": "2" } },
  },
  {
    name: "a file becomes a directory",
    services: app("./d:/m/d"),
    files: { "d/x": "1", "d/y/z": "1" },
    update: { files: { "d/x": null, "d/x/inner": "2", "d/y": "2" } },
  },
  {
    name: "a mode changes",
    services: app("./d:/m/d"),
    files: { "d/x": "1" },
    update: { files: { "d/x": { text: "1", mode: 0o700 } } },
  },
  {
    name: "a writer and a reader share a directory",
    isShort: true,
    services: { php: { volumes: ["./d:/m/d"] }, web: { volumes: ["./d:/m/d:ro"] } },
    files: { "d/index.php": "1" },
    write: { php: "echo 1 > /m/d/upload" },
    update: { files: { "d/index.php": "2" } },
    probe: TRY_WRITE,
  },
  {
    name: "one service mounts the parent of another's directory",
    services: { db: { volumes: ["./d/db:/m/db"] }, backup: { volumes: ["./d:/m/d:ro"] } },
    files: { "d/notes": "n", "d/db/README": "r" },
    write: { db: "echo 1 > /m/db/row" },
  },
  {
    name: "one service reads a subdirectory of another's directory",
    services: { php: { volumes: ["./d:/m/d"] }, web: { volumes: ["./d/public:/m/public:ro"] } },
    files: { "d/app": "a", "d/public/index": "i" },
    write: { php: "echo 1 > /m/d/public/upload" },
    differs: {
      reason:
        "Docker Engine before 26 cannot mount a part of a volume, and a new volume would hide existing data.",
      lines: /^web: .*upload/,
      announced: /\.\/d\/public has only the project's files/,
    },
  },
  {
    name: "one service reads a file of another's directory",
    services: { app: { volumes: ["./d:/m/d"] }, web: { volumes: ["./d/status:/m/status:ro"] } },
    files: { "d/status": "0" },
    write: { app: "echo 1 > /m/d/status" },
    differs: {
      reason: "As for a subdirectory.",
      lines: /^web: .*  \/m\/status/,
      announced: /\.\/d\/status has only the project's files/,
    },
  },
  {
    name: "both services mount that subdirectory",
    services: {
      php: { volumes: ["./d:/m/d", "./d/public:/m/d/public"] },
      web: { volumes: ["./d/public:/m/public:ro"] },
    },
    files: { "d/app": "a", "d/public/index": "i" },
    write: { php: "echo 1 > /m/d/public/upload" },
  },
  {
    name: "a job prepares a directory",
    services: {
      init: { ...once("cp /m/d/template /m/d/made"), volumes: ["./d:/m/d"] },
      app: {
        depends_on: { init: { condition: "service_completed_successfully" } },
        volumes: ["./d:/m/d:ro"],
      },
    },
    files: { "d/template": "1" },
    update: { files: { "d/template": "2" } },
  },
  {
    name: "replicas read a directory",
    services: { app: { deploy: { replicas: 3 }, volumes: ["./d:/m/d:ro"] } },
    files: { "d/a": "1" },
    update: { files: { "d/a": "2" } },
  },
  {
    name: "ignored local data",
    isInGit: true,
    services: app("./d:/m/d"),
    files: { ".gitignore": "*.db\n", "d/README": "1", "d/local.db": "local" },
    differs: {
      reason: "Data from a local run must not replace the cluster's.",
      lines: /local\.db/,
      announced: /local\.db is treated as local data and not sent/,
    },
  },
  {
    name: "a secret in a writable directory",
    services: app("./d:/m/d"),
    files: { "d/a": "1", "d/.env": "A=1" },
    probe: "(: >> /m/d/.env) 2>/dev/null && echo writable || echo read-only",
    differs: {
      reason: "A confidential file stays encrypted, and is never written to a node's disk.",
      lines: /writable|read-only/,
      announced: /with secret \S+ read-only on top/,
    },
  },
];
