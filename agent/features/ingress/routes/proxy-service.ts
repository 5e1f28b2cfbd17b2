/** The spec of the global service that runs HAProxy. net/proxy/DESIGN.md explains how the agent configures it. */
import {
  type IngressSettings,
  PROXY_DIR,
  PROXY_LABEL,
  PROXY_SERVICE_NAME,
  STOP_NOTICE_SECONDS,
} from "../../../../core/objects/ingress.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { CONFIG_DIR, CONTAINER_DIR, RUN_DIR, startScript } from "../../../../net/proxy/layout.ts";
import { resolveContainerOptions } from "../../../specs/options/container-options.ts";

/** The official image of HAProxy's current long-term support release. */
export const DEFAULT_PROXY_IMAGE = "haproxy:3.2";

const SECOND_NS = 1_000_000_000;

/**
 * Returns the proxy's service, with its container options resolved. Only the image, the constraints and the stop notice
 * affect it, so a change of another setting replaces no container.
 */
export function proxyServiceSpec(settings: IngressSettings): ServiceSpec {
  const { image, constraints, stopNoticeSeconds: notice = STOP_NOTICE_SECONDS.default } = settings;
  const spec = resolveContainerOptions({
    Name: PROXY_SERVICE_NAME,
    Mode: { Global: {} },
    TaskTemplate: {
      ContainerSpec: {
        Image: image,
        Command: ["sh", "-c", startScript(CONTAINER_DIR, notice)],
        // The master binds the ports, reads the private keys, and starts and signals the unprivileged workers.
        User: "0:0",
        CapabilityDrop: ["ALL"],
        CapabilityAdd: ["CAP_KILL", "CAP_NET_BIND_SERVICE", "CAP_SETGID", "CAP_SETUID"],
        Privileges: { NoNewPrivileges: true },
        ReadOnly: true,
        // HAProxy's soft stop: close the ports and finish the open requests.
        StopSignal: "SIGUSR1",
        StopGracePeriod: (notice + 10) * SECOND_NS,
        Shoal: {
          NetworkMode: "host",
          // An engine with userns-remap allows the host's network only without remapping.
          UsernsMode: "host",
          // Unlike Mounts, Binds creates a missing source and can label it for SELinux.
          Binds: [
            `${PROXY_DIR}/${CONFIG_DIR}:${CONTAINER_DIR}/${CONFIG_DIR}:ro,z`,
            `${PROXY_DIR}/${RUN_DIR}:${CONTAINER_DIR}/${RUN_DIR}:z`,
          ],
        },
      },
      RestartPolicy: { Condition: "any", Delay: 2 * SECOND_NS },
      LogDriver: { Name: "json-file", Options: { "max-size": "10m", "max-file": "3" } },
      ...(constraints.length > 0 ? { Placement: { Constraints: constraints } } : {}),
    },
    // Two proxies cannot share a node's ports. A bad image stops the update at the first node. A load balancer needs
    // as long to notice the new proxy as the stop of the old one.
    UpdateConfig: {
      Parallelism: 1,
      Delay: notice * SECOND_NS,
      Order: "stop-first",
      FailureAction: "pause",
    },
  });
  // The label comes last, because validation refuses it in a user's spec.
  return { ...spec, Labels: { [PROXY_LABEL]: "true" } };
}
