/**
 * Makes the JIT compiler reluctant while a thread starts. Most of that code never runs again, and compiling it took a
 * fifth of the CPU time of an agent's start. An entry point imports this file first, to cover its other imports.
 */

/** Multiplies the number of calls after which a function is compiled. Hot loops still reach it within milliseconds. */
const STARTUP_SCALE = 20;
const STARTUP_MS = 1_000;

Bun.unsafe.setJITPolicy(STARTUP_SCALE);
setTimeout(() => Bun.unsafe.setJITPolicy(1), STARTUP_MS).unref();
