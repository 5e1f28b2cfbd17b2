/** Changes a service's labels through the API, which is much faster than starting the Docker CLI. */
import type { ServiceSpec } from "../../core/objects/service.ts";
import type { Host } from "./host.ts";

const ATTEMPTS_MAX = 20;

export async function setServiceLabels(
  manager: Host,
  name: string,
  labels: Record<string, string>,
): Promise<void> {
  const [url, unix] = [`http://shoal/services/${name}`, manager.agentSocket()];
  for (let attempt = 1; ; attempt++) {
    const { Spec, Version } = (await (await fetch(url, { unix })).json()) as {
      Spec: ServiceSpec;
      Version: { Index: number };
    };
    const response = await fetch(`${url}/update?version=${Version.Index}`, {
      unix,
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ ...Spec, Labels: { ...Spec.Labels, ...labels } }),
    });
    const text = await response.text();
    if (response.ok) return;
    // The leader also writes to the service, when it grants the previous change's routes.
    if (attempt === ATTEMPTS_MAX || !text.includes("out of sequence")) {
      throw new Error(`Failed to update the labels of service ${name}: ${text}`);
    }
  }
}
