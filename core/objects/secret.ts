import type { Labels, ObjectMeta } from "./object-meta.ts";

/**
 * SecretSpec and ConfigSpec in the Docker API's format. `Data` is base64. The store keeps a secret's data encrypted in
 * `Sealed` instead of in `Data`. The encryption key is kept outside the store. Nodes receive the decrypted data in
 * `Data`.
 */
export type SecretSpec = {
  Name: string;
  Labels?: Labels;
  Data?: string;
  Sealed?: string;
  Templating?: { Name: string; Options?: Record<string, string> };
};
export type Secret = ObjectMeta & { spec: SecretSpec };
export type Config = ObjectMeta & { spec: SecretSpec };
