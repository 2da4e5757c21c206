/** Number of partial sums. */
const lanes = 256;

/** Squared norms for gradient clipping and LAMB. The order of the sums is fixed, so they are bitwise reproducible. */
export class Norms {
  gradient = 0;
  variable = 0;
  change = 0;
  readonly #lanes = new Float64Array(lanes);

  start(kind: 'gradientNorm' | 'lambNorms'): void {
    if (kind === 'gradientNorm') this.gradient = 0;
    else [this.variable, this.change] = [0, 0];
  }

  /** Returns `total` plus the squares of the `length` elements of a block. */
  plus(total: number, length: number, elementAt: (i: number) => number): number {
    const sums = this.#lanes.fill(0);
    for (let i = 0; i < length; i++) {
      const element = elementAt(i);
      sums[i % lanes] = (sums[i % lanes] as number) + element * element;
    }
    for (let half = lanes / 2; half >= 1; half /= 2) {
      for (let i = 0; i < half; i++) sums[i] = (sums[i] as number) + (sums[i + half] as number);
    }
    return total + (sums[0] as number);
  }
}

/** LAMB's trust ratio, from the squared norms of a variable and of its update. */
export function trustRatio({ variable, change }: Pick<Norms, 'variable' | 'change'>): number {
  return variable > 0 && change > 0 ? Math.sqrt(variable) / Math.sqrt(change) : 1;
}

/** Returns the factor, at most 1, that clips a gradient with the squared norm `squares` to `maxNorm`. */
export function clipFactor(squares: number, maxNorm: number): number {
  const norm = Math.sqrt(squares);
  return norm > maxNorm ? maxNorm / norm : 1;
}
