/**
 * The environment variables that shoal reads. Variables that set an agent flag are declared with the flag in
 * agent/main.ts instead. test/scripts/reference.test.ts checks that the product source uses no others.
 */
import { code, table } from "./markdown.ts";

export type Variable = {
  /** `build` marks constants that scripts/build.ts compiles into the binary; they are not read at run time. */
  scope: "client" | "systemd" | "build";
  description: string;
};

export const VARIABLES: Readonly<Record<string, Variable>> = {
  DOCKER_HOST: {
    scope: "client",
    description: "The API endpoint, as a `unix://`, `tcp://` or `ssh://` address",
  },
  DOCKER_CONTEXT: {
    scope: "client",
    description: "The Docker context to use if `DOCKER_HOST` is not set",
  },
  DOCKER_CONFIG: {
    scope: "client",
    description:
      "The directory with Docker contexts and registry credentials. Default: `~/.docker`",
  },
  SHOAL_BUILDER: {
    scope: "client",
    description: "The default of `--builder`, and the Docker that `shoal image push` reads from",
  },
  DOCKER_BUILDKIT: {
    scope: "client",
    description: "`0` selects the classic builder for builds with your own Docker",
  },
  XDG_RUNTIME_DIR: {
    scope: "client",
    description: "The directory with the socket of rootless Docker, for builds",
  },
  DOCKER_CERT_PATH: {
    scope: "client",
    description:
      "The directory with `ca.pem`, `cert.pem` and `key.pem` for a `tcp://` endpoint. Default: Docker's configuration directory",
  },
  DOCKER_AUTH_CONFIG: {
    scope: "client",
    description: "Registry credentials for `--with-registry-auth`, as JSON with an `auths` object",
  },
  TERM: {
    scope: "client",
    description: "With `dumb`, progress is printed line by line, as without a terminal",
  },
  COMPOSE_PROJECT_NAME: {
    scope: "client",
    description: "The stack of the project's commands, unless `-p` names one",
  },
  USER: { scope: "client", description: "The user whom `shoal deploy` records with a revision" },
  USERNAME: { scope: "client", description: "The same as `USER`, on Windows" },
  LOGNAME: { scope: "client", description: "The same as `USER`, under cron" },
  TMPDIR: {
    scope: "client",
    description: "The directory for the layers of an image during a push. Default: `/var/tmp`",
  },
  NOTIFY_SOCKET: {
    scope: "systemd",
    description: "The socket on which the agent tells systemd that it is ready",
  },
  JOURNAL_STREAM: {
    scope: "systemd",
    description: "Indicates that the agent's log goes to journald",
  },
  SHOAL_VERSION: { scope: "build", description: "The version of the binary" },
  SHOAL_COMMIT: { scope: "build", description: "The commit that the binary was built from" },
  SHOAL_LEVEL: { scope: "build", description: "Overrides the feature level, for upgrade tests" },
  SHOAL_PAGE: { scope: "build", description: "The bundled web console" },
};

export function variableTable(scope: Variable["scope"]): string {
  const rows = Object.entries(VARIABLES)
    .filter(([, variable]) => variable.scope === scope)
    .map(([name, { description }]) => [code(name), description]);
  return table(["Variable", "Description"], rows);
}
