/**
 * Resolves a user's reference to an object: by full ID, then by exact name, then by unique ID prefix. Source: moby
 * daemon/cluster/helpers.go.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { Network } from "../../../core/objects/network.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Config, Secret } from "../../../core/objects/secret.ts";
import type { Service } from "../../../core/objects/service.ts";
import { type Task, taskName } from "../../../core/objects/task.ts";
import type { ClusterView } from "../../../core/store/view.ts";

/**
 * Finds the object that `ref` refers to.
 * @throws {ClusterError} with code `not-found` if nothing matches, or `invalid-argument` if `ref` is ambiguous.
 */
function find<T extends { id: string }>(
  kind: string,
  ref: string,
  byId: (id: string) => T | undefined,
  all: () => readonly T[],
  hasName: (object: T, name: string) => boolean,
): T {
  const exact = byId(ref);
  if (exact) return exact;
  const objects = all();
  let matches = objects.filter((object) => hasName(object, ref));
  if (matches.length === 0 && ref !== "") {
    matches = objects.filter((object) => object.id.startsWith(ref));
  }
  const [only] = matches;
  if (!only) throw new ClusterError("not-found", `${kind} ${ref} not found`);
  if (matches.length > 1) {
    throw new ClusterError(
      "invalid-argument",
      `${kind} ${ref} is ambiguous (${matches.length} matches found)`,
    );
  }
  return only;
}

/** Finds a node by ID, hostname, spec name or ID prefix. */
export function findNode(view: ClusterView, ref: string): NodeObject {
  return find(
    "node",
    ref,
    (id) => view.node(id),
    () => view.nodes(),
    (node, name) => namesOf(node).includes(name),
  );
}

/** Like `findNode`, but a host that has joined again takes precedence over its former entries. */
export function findPresentNode(view: ClusterView, ref: string): NodeObject {
  const [node, other] = view
    .nodes()
    .filter((it) => it.status.state !== "down" && namesOf(it).includes(ref));
  return node && !other && !view.node(ref) ? node : findNode(view, ref);
}

export function findService(view: ClusterView, ref: string): Service {
  return find(
    "service",
    ref,
    (id) => view.service(id),
    () => view.services(),
    (service, name) => service.spec.Name === name,
  );
}

export function findTask(view: ClusterView, ref: string): Task {
  return find(
    "task",
    ref,
    (id) => view.task(id),
    () => view.tasks(),
    (task, name) => taskName(task) === name,
  );
}

export function findSecret(view: ClusterView, ref: string): Secret {
  return find(
    "secret",
    ref,
    (id) => view.secret(id),
    () => view.secrets(),
    (secret, name) => secret.spec.Name === name,
  );
}

export function findConfig(view: ClusterView, ref: string): Config {
  return find(
    "config",
    ref,
    (id) => view.config(id),
    () => view.configs(),
    (config, name) => config.spec.Name === name,
  );
}

export function findNetwork(view: ClusterView, ref: string): Network {
  return find(
    "network",
    ref,
    (id) => view.network(id),
    () => view.networks(),
    (network, name) => network.spec.Name === name,
  );
}

/** Returns a node's hostname and spec name. Swarm looks nodes up by hostname only; shoal accepts both. */
export function namesOf(node: NodeObject): string[] {
  return [node.description?.Hostname ?? "", node.spec.Name ?? ""].filter((name) => name !== "");
}

/** Returns a node's display name: the name in its spec, or else its hostname. */
export function nodeName(node: NodeObject): string {
  return node.spec.Name || (node.description?.Hostname ?? "");
}
