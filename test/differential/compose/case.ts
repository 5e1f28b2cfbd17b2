/** A small project that is started with Docker Compose and with shoal. It has no expected values. See DESIGN.md. */

/** A text, or an entry with more properties. `null` removes the file in an update. */
export type File =
  | string
  | null
  | {
      text?: string;
      bytes?: number;
      mode?: number;
      uid?: number;
      link?: string;
      isDirectory?: true;
    };

type Service = Record<string, unknown>;

export type Version = {
  /** Merged into a service that serves HTTP and always restarts. A value of `undefined` removes a key. */
  services?: Record<string, Service>;
  /** The other top-level keys. */
  top?: Record<string, unknown>;
  files?: Record<string, File>;
};

export type ComposeCase = Version & {
  name: string;
  /** Runs in every container after the standard probe. It fails until the container is ready to be compared. */
  probe?: string;
  /** By service, a script that runs once, after the first comparison. */
  write?: Record<string, string>;
  /** What changes in the update, besides a label that replaces every container. Services replace those of the first. */
  update?: Version;
  env?: Record<string, string>;
  /** Arguments that both commands take. */
  args?: string[];
  isInGit?: true;
  /** Part of the short form. */
  isShort?: true;
  /** An intended difference. Each line that differs matches `lines`, and shoal's output matches `announced`. */
  differs?: { reason: string; lines: RegExp; announced: RegExp };
};

/** Keeps a container running after the script. */
export const thenServe = (script: string) => [
  "sh",
  "-c",
  `${script.replaceAll("$", "$$$$")}; exec serve`,
];
/** A service that runs the script and exits. */
export const once = (script: string): Service => ({
  command: ["sh", "-c", script.replaceAll("$", "$$$$")],
  restart: undefined,
});
export const dockerfile = (...lines: string[]) => ["FROM lab:latest", ...lines, ""].join("\n");
/** A service that is built from the Dockerfile in `context`. */
export const built = (context: unknown = "."): Service => ({ build: context, image: undefined });
