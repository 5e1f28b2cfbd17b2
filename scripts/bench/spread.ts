/** Calls `run` with each number below `count`, with `workers` calls in flight. */
export async function spread(
  workers: number,
  count: number,
  run: (n: number) => Promise<unknown>,
): Promise<void> {
  let next = 0;
  const worker = async () => {
    while (next < count) await run(next++);
  };
  await Promise.all(Array.from({ length: workers }, worker));
}
