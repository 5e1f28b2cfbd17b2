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
