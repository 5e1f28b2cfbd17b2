/** The `build` section of a Compose service, after interpolation and merging. */
export type BuildSpec = {
  /** The service's key in the Compose file. */
  service: string;
  /** The service's `image`, or `<project>-<service>`. */
  image: string;
  /** A URL, an absolute path, or a path relative to the project directory. The client makes paths absolute. */
  context: string;
  /** Relative to the context. */
  dockerfile?: string;
  dockerfileInline?: string;
  target?: string;
  args: Record<string, string>;
  labels: Record<string, string>;
  /** From `build.platforms`, or else the service's `platform`. */
  platforms: string[];
  noCache: boolean;
  pull: boolean;
  cacheFrom: string[];
  cacheTo: string[];
  network?: string;
  /** Each entry is `host:address`. */
  extraHosts: string[];
  shmSizeBytes?: number;
  /** By name. Paths follow the rule of `context`. A value `service:<key>` names another service's image. */
  additionalContexts: Record<string, string>;
  /** Each secret has a file, whose path follows the rule of `context`, or the value of a variable. */
  secrets: { id: string; file?: string; value?: string }[];
  /** Values for `docker build --ssh`. */
  ssh: string[];
};
