/** Makes the client believe that it runs on the system in TEST_PLATFORM, where Linux's C library does not load. */
import { mock } from "bun:test";
import * as ffi from "bun:ffi";
import * as os from "node:os";

const osModule = { ...os, platform: () => process.env["TEST_PLATFORM"] };
const ffiModule = {
  ...ffi,
  dlopen: (name: string) => {
    throw new Error(`Cannot open ${name}`);
  },
};
void mock.module("node:os", () => osModule);
void mock.module("bun:ffi", () => ffiModule);
