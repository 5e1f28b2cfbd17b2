/** The outcome of `work`, or, when that does not come within `ms`, a rejection with what `late` gives. */
export async function within<T>(work: Promise<T>, ms: number, late: () => Error): Promise<T> {
  const end = Promise.withResolvers<never>();
  const timer = setTimeout(() => end.reject(late()), ms);
  try {
    return await Promise.race([work, end.promise]);
  } finally {
    clearTimeout(timer);
  }
}
