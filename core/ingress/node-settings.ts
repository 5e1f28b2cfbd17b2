/** Selects the ingress settings that the leader sends to every node. */
import type { IngressSettings, NodeIngressSettings } from "../objects/ingress.ts";

export function nodeIngressSettings(settings: IngressSettings): NodeIngressSettings {
  const { httpPort, httpsPort, reloadGraceMs, oldWorkersMax, hasAccessLog } = settings;
  return { httpPort, httpsPort, reloadGraceMs, oldWorkersMax, hasAccessLog };
}
