import { z } from 'zod';

export const loraConfig = z.strictObject({
  /** PEFT's `r`. Default: 8. */
  rank: z.int().min(1).default(8),
  /** The update is scaled by `alpha / rank`. Default: `rank`. */
  alpha: z.number().positive().optional(),
  /** Dropout rate of the adapters' inputs. Default: 0. */
  dropout: z.number().min(0).lt(1).default(0),
  /** Names of linear modules, or their suffixes such as `q_proj`. Default: as in PEFT, the queries and values. */
  targetModules: z.union([z.literal('all-linear'), z.array(z.string()).min(1)]).optional(),
});
export type LoraConfig = z.input<typeof loraConfig>;

const matches = (module: string, target: string) =>
  target === 'all-linear' ? module !== 'lm_head' : `.${module}`.endsWith(`.${target}`);

/** Selects the modules that get an adapter, by the rules of PEFT's `target_modules`. */
export class LoraTargets {
  readonly options: { rank: number; alpha: number; dropout: number };
  readonly selected: string[] = [];
  readonly #targets: readonly string[];
  readonly #candidates: string[] = [];

  constructor(config: z.output<typeof loraConfig>, defaultTargets: readonly string[]) {
    const { rank, alpha = rank, dropout, targetModules = defaultTargets } = config;
    this.options = { rank, alpha, dropout };
    this.#targets = [targetModules].flat();
  }

  /** Call once for each linear module. */
  select(module: string): boolean {
    const isTarget = this.#targets.some((target) => matches(module, target));
    this.#candidates.push(module);
    if (isTarget) this.selected.push(module);
    return isTarget;
  }

  /** Unlike PEFT, reports a target without a match even if others have one. */
  problems(): string[] {
    if (this.#candidates.length === 0) return ['LoRA needs linear modules, but the model has none; remove lora'];
    const names = [...new Set(this.#candidates.map((module) => module.replace(/^.*\.\d+\./, '')))].join(', ');
    return this.#targets
      .filter((target) => !this.selected.some((module) => matches(module, target)))
      .map((target) => `the LoRA target ${target} matches no linear module; the model has ${names}`);
  }
}
