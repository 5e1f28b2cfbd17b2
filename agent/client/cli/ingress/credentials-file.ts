/** Reads a file with credentials for a CA or a DNS provider. */
import { invalid } from "../../../../core/errors.ts";
import { decodeText } from "../../../platform/host/text-file.ts";
import { readBytes } from "../../project/read-file.ts";

/** No error quotes the path, because a user may have passed the credentials in its place. */
export function readCredentials(flag: string, path: string): string {
  let text: string | undefined;
  try {
    text = decodeText(readBytes(path));
  } catch {
    throw invalid(`Cannot read ${flag}: pass the path of a readable file, or /dev/stdin`);
  }
  if (text === undefined) throw invalid(`Invalid ${flag}: the file is not text: save it as UTF-8`);
  return text;
}
