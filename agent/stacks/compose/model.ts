/**
 * The types of a converted stack. The model refers to objects by full name, never by ID, and is plain JSON so that it
 * can be stored as a stack revision.
 */
import type { ServiceSpec } from "../../../core/objects/service.ts";

/** A network to create, in the format of the body of POST /networks/create. */
export type NetworkModel = {
  Name: string;
  Driver: string;
  Labels: Record<string, string>;
  Options: Record<string, string>;
  Internal: boolean;
  Attachable: boolean;
  EnableIPv6: boolean;
  IPAM: {
    Driver: string;
    Options: Record<string, string>;
    Config: {
      Subnet?: string;
      IPRange?: string;
      Gateway?: string;
      AuxiliaryAddresses?: Record<string, string>;
    }[];
  };
};

/** A secret or config to create. Its name includes a digest of the data, unless the file sets `name`. */
export type DataModel = {
  Name: string;
  Labels: Record<string, string>;
  Templating?: { Name: string };
  /** The contents, encoded as base64. */
  Data: string;
};

export type StackModel = {
  /**
   * The specs that `docker stack deploy` would send, sorted by name. Networks, secrets and configs are referred to by
   * name instead of ID. Options that Docker's API lacks are in ContainerSpec.Shoal.
   */
  services: ServiceSpec[];
  /** Networks to be created, ordered by name. */
  networks: NetworkModel[];
  /** The names of the external objects, which must already exist. */
  externals: { networks: string[]; secrets: string[]; configs: string[] };
  secrets: DataModel[];
  configs: DataModel[];
};

export type ComposeFile = { name: string; text: string };

export type ComposeInput = {
  stack: string;
  /** The Compose files, in merge order: later files override earlier files. */
  files: ComposeFile[];
  /** Variables for interpolation. Relative bind mount sources are resolved against `PWD`, and `~` expands to `HOME`. */
  env: Record<string, string>;
  /** The base64 contents of referenced files, keyed by the path as written in the Compose file. */
  contents: Record<string, string>;
};

export type ComposeResult = { model: StackModel; warnings: string[] };
