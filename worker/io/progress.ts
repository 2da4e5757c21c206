const intervalMs = 2000;

/**
 * Wraps `report` so that it runs at most every two seconds, and drops the calls in between. Work that ends sooner
 * reports nothing.
 * @param clock returns a time in milliseconds
 */
export function throttled<T extends unknown[]>(
  report: (...progress: T) => void,
  clock = () => performance.now(),
): (...progress: T) => void {
  let reportedMs = clock();
  return (...progress) => {
    if (Math.abs(clock() - reportedMs) < intervalMs) return;
    reportedMs = clock();
    report(...progress);
  };
}
