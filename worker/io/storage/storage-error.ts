import { isS3 } from './location.ts';

/** The errno code, such as `ENOENT`, or the S3 error code. */
export function codeOf(error: unknown): string | undefined {
  return (error as NodeJS.ErrnoException | undefined)?.code;
}

/** Whether `error` says that its file system does not implement `syscall`. */
export function isUnsupported(syscall: 'rename' | 'symlink', error: unknown): boolean {
  const isNotImplemented = codeOf(error) === 'ENOSYS' || codeOf(error) === 'ENOTSUP';
  return isNotImplemented && (error as NodeJS.ErrnoException).syscall === syscall;
}

/**
 * - `full`, `failed`: the directory worked before, but can no longer be read or written
 * - `noSpace`: the job's attempt cannot start until disk space is freed
 * - `unusable`: the job has never been able to write to the directory; the volume or the manifest must be fixed
 * - `fenced`: a later attempt of the job has taken over the directory, so this attempt must not write
 * - `otherFormat`: a checkpoint is intact, but has a format that this version of Hayate cannot read
 */
export type StorageErrorCode = 'full' | 'failed' | 'noSpace' | 'unusable' | 'fenced' | 'otherFormat';

export class StorageError extends Error {
  override readonly name = 'StorageError';
  readonly code: StorageErrorCode;
  readonly retryable: boolean;
  constructor(code: StorageErrorCode, message: string, cause?: unknown) {
    super(message, { cause });
    this.code = code;
    this.retryable = code === 'full' || code === 'noSpace';
  }
}

const checkpointSetting = 'checkpoint.directory';

/** Wraps an error in a StorageError with advice. `setting` names the job option that configures `directory`. */
export function storageError(
  directory: string,
  action: string,
  cause: unknown,
  setting = checkpointSetting,
): StorageError {
  if (cause instanceof StorageError) return cause;
  const code = codeOf(cause);
  const isFull = code === 'ENOSPC' || code === 'EDQUOT';
  const detail = isS3(directory) || code === 'ETIMEDOUT' ? (cause as Error).message : code;
  const why = isFull ? 'the disk is full' : (detail ?? String(cause));
  const message = `could not ${action} in ${directory}: ${why}; ${isS3(directory) ? s3Advice(code, why) : fileSystemAdvice(cause, setting)}`;
  return new StorageError(isFull ? 'full' : 'failed', message, cause);
}

/** Returns a handler for `Promise.catch`, which throws the {@link storageError} of a failed `action`. */
export function failedTo(action: string, directory: string): (cause: unknown) => never {
  return (cause) => {
    throw storageError(directory, action, cause);
  };
}

function fileSystemAdvice(cause: unknown, setting: string): string {
  if (isUnsupported('rename', cause))
    return `the volume cannot rename files: set ${setting} to an s3:// directory, or to another volume`;
  switch (codeOf(cause) ?? '') {
    case 'ENOSPC':
    case 'EDQUOT':
      return `free space there, enlarge the volume, or change ${setting}`;
    case 'EEXIST':
    case 'ENOTDIR':
      return `a path component is not a directory: remove it, or change ${setting}`;
    case 'ENOENT':
      return `it does not exist and cannot be created: change ${setting}`;
    case 'EROFS':
      return `it is read-only: use a writable volume, or change ${setting}`;
    case 'EACCES':
    case 'EPERM':
      return `user ${process.getuid?.()} has no write permission: change the permissions, or in a cluster set workers.template.spec.securityContext.runAsUser to the UID of the volume's owner, or set fsGroup beside it to a group with write permission`;
    case 'ETIMEDOUT':
      return 'check that the volume and its server respond';
    default:
      return 'check its permissions, and that its disk is mounted and not read-only';
  }
}

function s3Advice(code: string | undefined, explanation: string): string {
  if (explanation.includes('kms:')) return "grant kms:GenerateDataKey and kms:Decrypt on the bucket's key";
  if (explanation.includes('Object Lock')) return 'set AWS_REQUEST_CHECKSUM_CALCULATION=WHEN_SUPPORTED';
  switch (code ?? '') {
    case 'ENOENT':
      return 'check the URL';
    case 'NetworkSettings':
      return 'see the guide to company networks';
    case 'NoSuchBucket':
      return 'create the bucket, or correct the URL';
    case 'ExpiredToken':
      return 'renew the credentials; a long job needs a service account, or a credentials file that is kept up to date';
    case 'CredentialsProviderError':
    case 'EACCES':
      return 'provide credentials for the bucket, in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or by a service account';
    default:
      return 'check that the S3 endpoint is reachable, and AWS_ENDPOINT_URL, AWS_REGION and HTTPS_PROXY';
  }
}

/** Whether an error, or the cause of a StorageError, says that a file does not exist. */
export function isAbsent(error: unknown): boolean {
  return codeOf(error instanceof StorageError ? error.cause : error) === 'ENOENT';
}

/** Whether `error` or one of its causes says that S3 has refused the worker's credentials, or that there are none. */
export function hasRefusedCredentials(error: unknown): boolean {
  if (!(error instanceof Error)) return false;
  if (error.name !== 'S3Error') return hasRefusedCredentials(error.cause);
  return codeOf(error) === 'EACCES' || codeOf(error) === 'CredentialsProviderError';
}
