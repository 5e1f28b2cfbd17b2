/** Makes benchmarks measure this checkout. dist/shoal may have been built from any earlier commit. */
import { build } from "../build.ts";
import { createLab, DEFAULT_BINARY } from "../lab/lab.ts";
import { progress } from "./rows.ts";

let building: Promise<unknown> | undefined;

/** Builds the checkout once, unless SHOAL_LAB_BINARY selects a binary. Returns the path of the binary. */
export async function checkoutBinary(): Promise<string> {
  if (process.env["SHOAL_LAB_BINARY"] === undefined && !building) {
    progress("building this checkout");
    building = build({ outfile: DEFAULT_BINARY });
  }
  await building;
  return DEFAULT_BINARY;
}

/** Creates a lab whose hosts have the binary of {@link checkoutBinary}. */
export const createBenchLab: typeof createLab = async (options) =>
  createLab({ binary: await checkoutBinary(), ...options });
