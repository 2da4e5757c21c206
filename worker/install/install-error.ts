/** XLA could not be installed. Each problem is an actionable message. */
export class InstallError extends Error {
  override readonly name = 'InstallError';
  readonly code = 'installFailed';
  readonly retryable: boolean;
  readonly problems: readonly string[];
  constructor(problems: readonly string[], options: { retryable?: boolean; cause?: unknown } = {}) {
    super(problems.join('\n'), { cause: options.cause });
    this.problems = problems;
    this.retryable = options.retryable ?? false;
  }
}
