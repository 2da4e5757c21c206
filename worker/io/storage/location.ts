import path from 'node:path';

const scheme = 's3://';

export function isS3(location: string): boolean {
  return location.startsWith(scheme);
}

/** Like `path.join`, which would turn `s3://` into `s3:/`. */
export function joinLocation(base: string, ...names: string[]): string {
  return isS3(base) ? scheme + path.posix.join(base.slice(scheme.length), ...names) : path.join(base, ...names);
}

/** Like `path.resolve`, but leaves an `s3://` URL unchanged. */
export function resolveLocation(directory: string, location: string): string {
  return isS3(location) ? location : path.resolve(directory, location);
}

/** As in the AWS CLI, the key is literal: `%`, `?` and `#` have no special meaning. */
export function parseS3(location: string): { Bucket: string; Key: string } {
  const [bucket = '', ...names] = location.slice(scheme.length).split('/');
  return { Bucket: bucket, Key: names.join('/') };
}
