import { basename, dirname, join } from "node:path";

/** Where the hard link to a volume's single file is kept, if the volume's directory `path` is in a pool. */
export const fileLinkBeside = (path: string) =>
  join(dirname(path), `.file-${Bun.hash(basename(path)).toString(36)}`);
