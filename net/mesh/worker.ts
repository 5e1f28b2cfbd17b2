/** The overlay networking (mesh) worker thread. It dispatches the messages of `protocol.ts` to a `Mesh`. */
import { assert, unreachable } from "../../core/assert.ts";
import { serveWorker } from "../../core/threads/worker-server.ts";
import { createDnsLink } from "../dns/link.ts";
import { tryTcp } from "../sockets/try-tcp.ts";
import { type Mesh, startMesh } from "./mesh.ts";
import type { MeshResponse, MeshInput, MeshOutput } from "./protocol.ts";

/** Runs the mesh worker in the current thread. Call once, from the worker's entry file. */
export function startMeshWorker(): void {
  // The startup promise created by `init`. All later messages await it, which keeps them in order.
  let starting: Promise<Mesh> | undefined;
  const running = () => {
    assert(starting !== undefined, "The first message to the mesh worker must be init");
    return starting;
  };
  /**
   * Runs `act` once the mesh has started. If startup failed, does nothing, because the reply to `init` has already
   * reported the error.
   */
  const ifRunning = async (act: (mesh: Mesh) => void) => {
    const mesh = await running().catch(() => undefined);
    if (mesh) act(mesh);
    return undefined;
  };
  const server = serveWorker<MeshInput, MeshResponse, MeshOutput>(async (input, port) => {
    switch (input.type) {
      case "init": {
        assert(starting === undefined, "The mesh worker is already initialized");
        starting = startMesh({
          dir: input.dir,
          backend: input.backend,
          ...(input.proxyDir === undefined ? {} : { proxyDir: input.proxyDir }),
          probe: tryTcp,
          notify: (output) => server.notify(output),
          onEncryption: (encryption) => server.notify({ type: "encryption", encryption }),
          ...(port ? { dns: createDnsLink(port) } : {}),
        });
        return ready(await starting);
      }
      case "switch": {
        const mesh = await running();
        await mesh.switchBackend(input.backend);
        return ready(mesh);
      }
      case "assignments":
        return ifRunning((mesh) => mesh.assignments(input));
      case "serving":
        return ifRunning((mesh) =>
          mesh.serving(input.nodeId, input.taskIds, input.awaitingIds, input.addresses),
        );
      case "moved":
        return ifRunning((mesh) => mesh.moved(input));
      case "managers-lost":
        return ifRunning((mesh) => mesh.managersLost());
      case "node-removed":
        return ifRunning((mesh) => mesh.proxy.setRemoved(true));
      case "networks-present":
        return ifRunning((mesh) => mesh.networksPresent(input.networkIds));
      case "swarm-ports":
        return ifRunning((mesh) => mesh.swarmPorts(input.ports));
      case "status": {
        const mesh = await running();
        return { type: "status", ...mesh.status() };
      }
      case "connections": {
        const mesh = await running();
        return { type: "connections", counts: await mesh.connections() };
      }
      case "proxy-certificates":
        return ifRunning((mesh) => mesh.proxy.setCertificates(input.certificates));
      case "proxy":
        return { type: "proxy", status: await (await running()).proxy.status() };
      case "proxy-metrics":
        return { type: "proxy-metrics", metrics: await (await running()).proxy.metrics() };
      case "tunnels":
        return {
          type: "tunnels",
          check: await (await running()).checkTunnels(input.peerIds ?? []),
        };
      case "wipe": {
        const mesh = await running();
        await mesh.wipe();
        return { type: "done" };
      }
      case "stop": {
        const mesh = await starting?.catch(() => undefined);
        await mesh?.stop();
        // Exit after the reply has been sent.
        setImmediate(() => server.exit());
        return { type: "done" };
      }
      default:
        return unreachable(input);
    }
  });
}

function ready(mesh: Mesh): MeshResponse {
  const { backend, notes } = mesh.status();
  return { type: "ready", backend, ...(notes === undefined ? {} : { notes }) };
}
