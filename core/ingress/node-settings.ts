/** Selects the ingress settings that the leader sends to every node. */
import type { AcmeAccount } from "../objects/certificate.ts";
import type { IngressSettings, NodeIngressSettings } from "../objects/ingress.ts";

/** Returns the settings without the image, the CA's details and the account key. */
export function nodeIngressSettings(
  settings: IngressSettings,
  account: AcmeAccount | undefined,
): NodeIngressSettings {
  const { httpPort, httpsPort, reloadGraceMs, oldWorkersMax, hasAccessLog } = settings;
  const acme = settings.acme && account ? { acmeThumbprint: account.thumbprint } : {};
  const { trustedProxies, hasProxyProtocol } = settings;
  const trust = trustedProxies && { trustedProxies, ...(hasProxyProtocol && { hasProxyProtocol }) };
  return { httpPort, httpsPort, reloadGraceMs, oldWorkersMax, hasAccessLog, ...acme, ...trust };
}
