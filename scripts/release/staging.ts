/** Lays out the files of an artifact in a directory, independently of the builder's umask and clock. */
import {
  chmodSync,
  copyFileSync,
  lutimesSync,
  mkdirSync,
  readdirSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";

/** The inputs of every artifact. */
export type Packaging = {
  /** The compiled binary. */
  binary: string;
  /** An empty directory, which the caller removes. */
  workDir: string;
  /** The modification time of all files. */
  date: Date;
};

export function stageFile(path: string, content: string | Uint8Array): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, content);
}

export function stageExecutable(path: string, source: string): void {
  mkdirSync(dirname(path), { recursive: true });
  copyFileSync(source, path);
  chmodSync(path, 0o755);
}

/** Gives everything in `dir` the mode 755 or 644 and the same time. Returns the sorted relative paths. */
export function normalize(dir: string, date: Date): string[] {
  const names = readdirSync(dir, { recursive: true, encoding: "utf8" }).toSorted();
  for (const path of [dir, ...names.map((name) => join(dir, name))]) {
    chmodSync(path, statSync(path).mode & 0o100 ? 0o755 : 0o644);
    lutimesSync(path, date, date);
  }
  return names;
}
