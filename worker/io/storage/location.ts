import path from 'node:path';

const scheme = 's3://';

export function isS3(location: string): boolean {
  return location.startsWith(scheme);
}

/** Like `path.join`, but keeps the double slash of an `s3://` URL. */
export function joinLocation(base: string, ...names: string[]): string {
  return isS3(base) ? scheme + path.posix.join(base.slice(scheme.length), ...names) : path.join(base, ...names);
}

/** Like `path.resolve`, but leaves an `s3://` URL unchanged. */
export function resolveLocation(directory: string, location: string): string {
  return isS3(location) ? location : path.resolve(directory, location);
}

/** Splits an `s3://` URL into bucket and key. As in the AWS CLI, `%`, `?` and `#` are literal characters in the key. */
export function parseS3(location: string): { Bucket: string; Key: string } {
  const [bucket = '', ...names] = location.slice(scheme.length).split('/');
  return { Bucket: bucket, Key: names.join('/') };
}
