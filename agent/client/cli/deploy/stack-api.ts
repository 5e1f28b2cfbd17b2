import { reasonOf } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import type { ApiClient } from "../../api-client.ts";

export function pathOf(name: string): string {
  return `/shoal/v1/stacks/${encodeURIComponent(name)}`;
}

export async function get<T>(api: ApiClient, path: string): Promise<T> {
  const response = await api.request(path);
  return (await response.json()) as T;
}

export async function send<T>(
  api: ApiClient,
  path: string,
  method: "POST" | "PUT",
  body: unknown,
): Promise<T> {
  const response = await api.request(path, { method, body });
  return (await response.json()) as T;
}

/** Reports whether the error is an older agent's refusal of one of these request fields. */
export function rejectsField(error: unknown, fields: readonly string[]): boolean {
  return fields.some((name) => reasonOf(error).includes(PEER_ERROR_TEXTS.unknownField(name)));
}
