/** Reads the `build` sections of a project. Only the client does this, so that build secrets never reach a manager. */
import type { BuildSpec } from "./build-spec.ts";
import type { Lookup } from "./model.ts";
import { entriesOf, type Mapping, type Node, textAt } from "./node.ts";
import { imageOf } from "./project-adapt.ts";
import {
  child,
  isSet,
  readList,
  readMap,
  readNullableMap,
  readSizeBytes,
  readText,
  readTextMap,
  readTexts,
} from "./read.ts";
import { type Report, reportInvalidValue } from "./report.ts";
import { readHosts } from "./service.ts";

type Inputs = { report: Report; stack: string; env: Lookup; file: Mapping };

/** Returns the builds of a tree from readProjectFiles(). Their paths are relative to the project directory. */
export function readBuilds(inputs: Inputs): BuildSpec[] {
  return entriesOf(child(inputs.file, "services")).flatMap(([key, service]) => {
    const build = readMap(inputs.report, child(service, "build"));
    return build ? [readBuild(inputs, key, service, build)] : [];
  });
}

function readBuild(inputs: Inputs, key: string, service: Node, build: Mapping): BuildSpec {
  const { report, stack, env } = inputs;
  const text = (name: string) => readText(report, child(build, name)) || undefined;
  const texts = (name: string) => readTexts(report, child(build, name));
  const [dockerfile, dockerfileInline] = [text("dockerfile"), text("dockerfile_inline")];
  if (dockerfile && dockerfileInline) {
    reportInvalidValue(
      report,
      build,
      "dockerfile and dockerfile_inline cannot be combined: remove one of them",
    );
  }
  const [target, network] = [text("target"), text("network")];
  const shmSizeBytes = readSizeBytes(report, child(build, "shm_size"));
  const args = [...(readNullableMap(report, child(build, "args")) ?? [])].flatMap(
    ([name, written]) => {
      const value = written ?? env(name);
      return value === undefined ? [] : [[name, value] as const];
    },
  );
  const ssh = [...(readNullableMap(report, child(build, "ssh")) ?? [])];
  return {
    service: key,
    image: imageOf(stack, key, service),
    context: text("context") ?? ".",
    ...(dockerfile ? { dockerfile } : {}),
    ...(dockerfileInline ? { dockerfileInline } : {}),
    ...(target ? { target } : {}),
    args: Object.fromEntries(args),
    labels: readTextMap(report, child(build, "labels")) ?? {},
    platforms: texts("platforms") ?? [textAt(service, "platform")].filter(Boolean),
    noCache: isSet(report, build, "no_cache"),
    pull: isSet(report, build, "pull"),
    cacheFrom: texts("cache_from") ?? [],
    cacheTo: texts("cache_to") ?? [],
    ...(network ? { network } : {}),
    extraHosts: readHosts(report, child(build, "extra_hosts")).map((line) =>
      line.split(" ").reverse().join(":"),
    ),
    ...(shmSizeBytes ? { shmSizeBytes } : {}),
    additionalContexts: readTextMap(report, child(build, "additional_contexts")) ?? {},
    secrets: (readList(report, child(build, "secrets"))?.items ?? []).flatMap((item) =>
      readSecret(inputs, item),
    ),
    ssh: ssh.map(([id, path]) => (path ? `${id}=${path}` : id)),
  };
}

function readSecret({ report, env, file }: Inputs, item: Node): BuildSpec["secrets"] {
  const source = textAt(item, "source");
  const id = textAt(item, "target") || source;
  const declared = child(child(file, "secrets"), source);
  const [path, variable] = [textAt(declared, "file"), textAt(declared, "environment")];
  if (path !== "") return [{ id, file: path }];
  const value = variable === "" ? undefined : env(variable);
  if (value !== undefined) return [{ id, value }];
  const problem =
    variable === ""
      ? `define \`${source}:\` in the top-level secrets, with \`file\` or \`environment\``
      : `the environment variable ${variable} is not set`;
  reportInvalidValue(report, item, problem);
  return [];
}
