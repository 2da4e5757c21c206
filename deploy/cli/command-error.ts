/** An error that the user can fix. `exitCode` is 2 for invalid arguments or files, otherwise 1. */
export class CommandError extends Error {
  override readonly name = 'CommandError';
  readonly code: 'BadInput' | 'InUse' | 'Insufficient' | 'Rejected' | 'Unwritable';
  readonly exitCode: 1 | 2;
  readonly retryable: boolean;

  constructor(code: CommandError['code'], message: string, cause?: unknown) {
    super(message, { cause });
    this.code = code;
    this.exitCode = code === 'BadInput' ? 2 : 1;
    this.retryable = code !== 'BadInput';
  }
}
