import type { Labels, ObjectMeta } from "./object-meta.ts";

/**
 * SecretSpec and ConfigSpec in the Docker API's shape; `Data` is base64. A secret's data is stored encrypted in
 * `Sealed` instead, with a key that is kept outside the store. Nodes receive it as `Data`.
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
