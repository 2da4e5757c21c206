const powers: Readonly<Record<string, number>> = {
  n: 1e-9,
  u: 1e-6,
  m: 1e-3,
  '': 1,
  k: 1e3,
  M: 1e6,
  G: 1e9,
  T: 1e12,
  P: 1e15,
  E: 1e18,
  Ki: 2 ** 10,
  Mi: 2 ** 20,
  Gi: 2 ** 30,
  Ti: 2 ** 40,
  Pi: 2 ** 50,
  Ei: 2 ** 60,
};

/**
 * Parses a resource quantity: `500m` → 0.5, `2Gi` → 2147483648, `1e3` → 1000. Returns undefined if it is invalid, such
 * as `2GB`. Source: apimachinery's resource.ParseQuantity.
 */
export function parseQuantity(value: unknown): number | undefined {
  if (typeof value !== 'string' && typeof value !== 'number') return undefined;
  const [, digits, suffix = ''] = /^([+-]?(?:\d+(?:\.\d*)?|\.\d+))([a-zA-Z]*|[eE][+-]?\d+)$/.exec(String(value)) ?? [];
  if (digits === undefined) return undefined;
  if (/\d$/.test(suffix)) return Number(`${digits}${suffix}`);
  return Object.hasOwn(powers, suffix) ? Number(digits) * (powers[suffix] ?? 1) : undefined;
}

/** Parses a rate such as `25Gbit/s` or `100 mbps` into bits per second. Returns undefined if it is invalid or zero. */
export function parseBitRate(text: string | undefined): number | undefined {
  const [, value, prefix = ''] = /^([\d.]+) ?([kmgt])(?:bit|bit\/s|bps)$/.exec(text?.toLowerCase() ?? '') ?? [];
  return Number(value) * ({ k: 1e3, m: 1e6, g: 1e9, t: 1e12 }[prefix] ?? NaN) || undefined;
}
