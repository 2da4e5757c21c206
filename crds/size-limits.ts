/**
 * Limits on the size of a job's spec, which bound the operator's work for one job. A running job that is refused can no
 * longer restart, so the limits lie far above real use. docs/guides/security.md lists them.
 */

const maxDepth = 64;
/** `kubectl apply` has the same limit on bytes, because it stores the manifest in an annotation. */
const limitsOfSpec = { kiB: 256, values: 16_384 };
/** Every pod holds a copy of the spec, and the operator keeps all pods in memory. These limits apply to the sum. */
const limitsOfAllPods = { kiB: 64 * 1024, values: 2 ** 21 };

/**
 * Returns the limit that a JSON value exceeds, such as `is larger than 256 KiB as JSON`, or undefined if it exceeds
 * none. Every object, list, string, number, boolean and null counts as one value.
 */
export function exceededLimit(json: unknown, workers = 1): string | undefined {
  const limitOf = (unit: keyof typeof limitsOfSpec) =>
    Math.min(limitsOfSpec[unit], Math.floor(limitsOfAllPods[unit] / workers));
  const scopeOf = (unit: keyof typeof limitsOfSpec) =>
    limitOf(unit) < limitsOfSpec[unit] ? `, the limit for ${workers} workers` : '';
  // Walk level by level, because deep nesting would overflow the stack of a recursive function or of JSON.stringify.
  let level = [json];
  let values = 1;
  for (let depth = 0; level.length > 0; depth++) {
    if (depth > maxDepth) return `is nested more than ${maxDepth} levels deep`;
    level = level.flatMap((value) => (typeof value === 'object' && value !== null ? Object.values(value) : []));
    values += level.length;
    if (values > limitOf('values')) return `has more than ${limitOf('values')} values${scopeOf('values')}`;
  }
  const bytes = Buffer.byteLength(JSON.stringify(json) ?? '');
  return bytes > limitOf('kiB') * 1024 ? `is larger than ${limitOf('kiB')} KiB as JSON${scopeOf('kiB')}` : undefined;
}

/** Parses JSON that a tenant has written. Returns undefined if the text is not JSON or exceeds a limit. */
export function parseWithinLimits(text: string): unknown {
  try {
    const value: unknown = JSON.parse(text);
    return exceededLimit(value) === undefined ? value : undefined;
  } catch {
    return undefined;
  }
}
