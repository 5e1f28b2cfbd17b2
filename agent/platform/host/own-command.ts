/** Returns the command line that runs shoal with other arguments, whether it is compiled or run from source. */
export function ownCommand(...args: string[]): string[] {
  const isCompiled = Bun.main.startsWith("/$bunfs/");
  return isCompiled ? [process.execPath, ...args] : [process.execPath, Bun.main, ...args];
}
