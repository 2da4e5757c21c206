/** Bundling failed. Each problem is a user-facing message that includes the fix. */
export class BundleError extends Error {
  override readonly name = 'BundleError';
  readonly code = 'bundleFailed';
  readonly retryable = false;
  readonly problems: readonly string[];
  constructor(problems: readonly string[], options: { cause?: unknown } = {}) {
    super(problems.join('\n'), options);
    this.problems = problems;
  }
}
