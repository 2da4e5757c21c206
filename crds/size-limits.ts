/**
 * Limits on the size of a job's spec, which bound the operator's work for one job. A running job that is refused can no
 * longer restart, so the limits lie far above real use. docs/guides/security.md lists them.
 */

export const sizeLimits = { bytes: 512 * 1024, values: 16_384, depth: 64 } as const;

/**
 * Every pod holds a copy of the spec, and the operator keeps all pods in memory. A job with more workers than this
 * therefore gets proportionally lower limits on bytes and values.
 */
export const maxWorkersAtFullSize = 128;

/**
 * Returns the limit that a JSON value exceeds, such as `is larger than 512 KiB as JSON`, or undefined if it exceeds
 * none. Every object, list, string, number, boolean and null counts as one value.
 */
export function exceededLimit(json: unknown, workers = 1): string | undefined {
  const share = Math.min(1, maxWorkersAtFullSize / workers);
  const maxValues = Math.floor(sizeLimits.values * share);
  const maxKiB = Math.floor((sizeLimits.bytes * share) / 1024);
  const scope = share < 1 ? `, the limit for ${workers} workers` : '';
  // Walk level by level, because deep nesting would overflow the stack of a recursive function or of JSON.stringify.
  let level = [json];
  let values = 1;
  for (let depth = 0; level.length > 0; depth++) {
    if (depth > sizeLimits.depth) return `is nested more than ${sizeLimits.depth} levels deep`;
    level = level.flatMap((value) => (typeof value === 'object' && value !== null ? Object.values(value) : []));
    values += level.length;
    if (values > maxValues) return `has more than ${maxValues} values${scope}`;
  }
  const bytes = Buffer.byteLength(JSON.stringify(json) ?? '');
  return bytes > maxKiB * 1024 ? `is larger than ${maxKiB} KiB as JSON${scope}` : undefined;
}
