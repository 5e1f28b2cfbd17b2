/** The API requests about routes and certificates that the CLI and the web console share. */
import { ClusterError } from "../../core/errors.ts";
import type {
  CertificateRemoval,
  CertificateRenewal,
} from "../features/ingress/certificates/admin.ts";
import type { CertificateInfo, IngressStatus } from "../specs/ingress.ts";
import { type ClusterApi, textOf } from "./api-client.ts";

export const INGRESS_PATH = "/shoal/v1/ingress";
export const CERTIFICATES_PATH = `${INGRESS_PATH}/certificates`;

export const ingressPath = (stack?: string) =>
  `${INGRESS_PATH}${stack === undefined ? "" : `?stack=${encodeURIComponent(stack)}`}`;

/** @throws {ClusterError} with code `failed-precondition` if the agent is too old. */
export async function readIngress(api: ClusterApi, stack?: string): Promise<IngressStatus> {
  const path = ingressPath(stack);
  const response = await api.call(path);
  const text = await textOf(response);
  if (response.ok) return JSON.parse(text) as IngressStatus;
  if (response.status !== 404) return (await api.json(path)) as IngressStatus;
  throw new ClusterError(
    "failed-precondition",
    `The agent at ${api.name} is too old for HTTP ingress. Upgrade the cluster (shoal help upgrade)`,
  );
}

export async function fetchCertificates(api: ClusterApi): Promise<CertificateInfo[]> {
  return (await api.json(CERTIFICATES_PATH)) as CertificateInfo[];
}

export async function requestCertificateRemoval(
  api: ClusterApi,
  name: string,
  isForced: boolean,
): Promise<CertificateRemoval> {
  const query = new URLSearchParams({ name, force: String(isForced) });
  return (await api.json(`${CERTIFICATES_PATH}?${query.toString()}`, {
    method: "DELETE",
  })) as CertificateRemoval;
}

/** Without a hostname, retries all failed orders. */
export async function requestRenewal(
  api: ClusterApi,
  hostname: string | undefined,
): Promise<CertificateRenewal> {
  const body = hostname === undefined ? {} : { Hostname: hostname };
  return (await api.json(`${CERTIFICATES_PATH}/renew`, {
    method: "POST",
    body,
  })) as CertificateRenewal;
}
