/**
 * The types of a converted stack. The model refers to objects by full name, never by ID, and is plain JSON so that it
 * can be stored as a stack revision.
 */
import type { ServiceSpec } from "../../../../core/objects/service.ts";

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
  /** True if a service without a replica count keeps its current count. */
  keepsReplicas?: true;
  /** By the reference of a bundle, the `NAME:PORT` of the stack's services that its files name. */
  namedPorts?: Record<string, string[]>;
};

/** What the client found at the source of a relative bind mount. */
export type ProjectPath = {
  Type: "file" | "directory" | "missing";
  /** The files that become configs or secrets. Names are relative to the directory; a single file has the name "". */
  Files: {
    Name: string;
    IsExecutable: boolean;
    Mode?: number;
    UID?: number;
    GID?: number;
    IsSecret?: true;
  }[];
  /** The reference of the bundle that holds everything else. */
  Bundle?: string;
  /** Each `NAME:PORT` in the bundle's configuration files. */
  NamedPorts?: string[];
  /** The value of PROJECT_ACCESS_LABEL, for an empty directory that was prepared for another user. */
  Access?: string;
  /** True for a writable file with content that git does not track, and that may therefore be local data. */
  IsUntracked?: true;
};

/** Selects the Compose specification's reading of the files. Paths are relative to the project directory. */
export type ProjectInput = {
  /** The names of the files to merge, in order. The other files are read through `include` and `extends`. */
  Files: string[];
  Profiles: string[];
  Paths: Record<string, ProjectPath>;
};

/** Describes what the source of a relative bind mount became. */
export type PathUse = {
  Path: string;
  /** The name of the volume that holds the directory, if any. */
  Volume?: string;
  Bundle?: string;
  /** The names of the configs and secrets that hold its other files. */
  Configs: string[];
  Secrets: string[];
};

/** What a variable or file is read for: the data of a secret or config, or (the default) text in a spec. */
export type InputUse = "text" | "config" | "secret";

/** Returns a value by name, or undefined. The client's implementations record which values the files need. */
export type Lookup<T = string> = (name: string, use?: InputUse) => T | undefined;

export function lookupIn<T>(values: Readonly<Record<string, T | undefined>>): Lookup<T> {
  return (name) => (Object.hasOwn(values, name) ? values[name] : undefined);
}

export type ComposeFile = { name: string; text: string };

export type ComposeInput = {
  stack: string;
  /** The Compose files, in merge order: later files override earlier files. */
  files: ComposeFile[];
  /** Variables for interpolation. Relative bind mount sources are resolved against `PWD`, and `~` expands to `HOME`. */
  env: Record<string, string>;
  /** The base64 contents of referenced files, keyed by the path as written in the Compose file. */
  contents: Record<string, string>;
  /** If absent, the files are read as `docker stack deploy` reads them. */
  project?: ProjectInput;
  /** For an edit: the inputs of the edited revision, with data in place of digests. `env` and `contents` come first. */
  stored?: StackInputs;
};

/** Followed by the variable's name, this is stored in place of a value that no service uses (inputs.ts). */
export const NOT_STORED = "value-not-stored-for-";

/** The variables and referenced files that a conversion has read, by name or path. */
export type StackInputs = {
  variables: Record<string, string>;
  /** The texts of the env and label files. */
  envFiles: Record<string, string>;
  /** These three hold digests of data that is stored in the stack's secrets and configs. */
  secretVariables: Record<string, string>;
  secretFiles: Record<string, string>;
  configFiles: Record<string, string>;
};

export type ComposeResult = {
  model: StackModel;
  warnings: string[];
  /** By service name, the key of the service whose `build` produces its image. */
  builtBy: Record<string, string>;
  paths: PathUse[];
  /** The names of a project's services whose file asks for the order start-first. */
  startsFirst?: string[];
  /** The names of the services that the files have, but whose profiles are not selected. */
  unselected?: string[];
  /** The names of the secrets that end in a digest of their data. */
  generatedSecrets?: string[];
};

export type ConvertedStack = ComposeResult & { inputs: StackInputs };
