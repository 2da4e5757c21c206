import { z } from 'zod';

export const loraConfig = z.strictObject({
  /** PEFT's `r`. Default: 8. */
  rank: z.int().min(1).default(8),
  /** The update is scaled by `alpha / rank`. Default: `rank`. */
  alpha: z.number().positive().optional(),
  /** Dropout rate of the adapters' inputs. Default: 0. */
  dropout: z.number().min(0).lt(1).default(0),
  /** Linear modules and embeddings, by name or by a suffix such as `q_proj`. Default: the queries and values. */
  targetModules: z.union([z.literal('all-linear'), z.array(z.string()).min(1)]).optional(),
  /** Modules that are trained in full, such as `embed_tokens` and `lm_head` for new tokens. Default: none. */
  modulesToSave: z.array(z.string()).optional(),
});
export type LoraConfig = z.input<typeof loraConfig>;

/** An `attention` projection is part of a fused layer, and an `other` module has no adapter. */
export type ModuleKind = 'linear' | 'attention' | 'embedding' | 'other';

/** What LoRA does with a module's weights. */
type Treatment = 'frozen' | 'adapted' | 'saved';

const endsWith = (module: string, suffix: string) => `.${module}`.endsWith(`.${suffix}`);

function isTarget(module: string, kind: ModuleKind, target: string): boolean {
  if (kind === 'other') return false;
  return target === 'all-linear' ? kind !== 'embedding' && module !== 'lm_head' : endsWith(module, target);
}

/** Selects the modules that are trained, by the rules of PEFT's `target_modules` and `modules_to_save`. */
export class LoraTargets {
  readonly options: { rank: number; alpha: number; dropout: number };
  readonly #targets: readonly string[];
  readonly #modulesToSave: readonly string[];
  readonly #modules = new Map<string, { kind: ModuleKind; treatment: Treatment }>();
  readonly #refusals: string[] = [];

  constructor(config: z.output<typeof loraConfig>, defaultTargets: readonly string[] = ['q_proj', 'v_proj']) {
    const { rank, alpha = rank, dropout, targetModules = defaultTargets, modulesToSave = [] } = config;
    this.options = { rank, alpha, dropout };
    this.#targets = [targetModules].flat();
    this.#modulesToSave = modulesToSave;
  }

  /** Call for each module that has weights. */
  select(module: string, kind: ModuleKind): Treatment {
    const isSaved = kind !== 'attention' && this.#modulesToSave.some((suffix) => endsWith(module, suffix));
    const isAdapted = this.#targets.some((target) => isTarget(module, kind, target));
    const treatment = isSaved ? 'saved' : isAdapted ? 'adapted' : 'frozen';
    this.#modules.set(module, { kind, treatment });
    return treatment;
  }

  modulesThatAre(treatment: Treatment): string[] {
    return [...this.#modules].flatMap(([module, each]) => (each.treatment === treatment ? [module] : []));
  }

  refuse(problem: string): void {
    this.#refusals.push(problem);
  }

  /** Unlike PEFT, reports a name without a match even if others have one. */
  problems(): string[] {
    const namesExcept = (excluded: ModuleKind) => {
      const modules = [...this.#modules].filter(([, { kind }]) => kind !== excluded);
      return [...new Set(modules.map(([module]) => module.replace(/^.*\.\d+\./, '')))].join(', ');
    };
    if (namesExcept('other') === '') return ['LoRA needs linear modules, but the model has none; remove lora'];
    return [
      ...this.#targets
        .filter((target) => ![...this.#modules].some(([module, { kind }]) => isTarget(module, kind, target)))
        .map((target) => `the LoRA target ${target} matches no module; the model has ${namesExcept('other')}`),
      ...this.#modulesToSave
        .filter((suffix) => !this.modulesThatAre('saved').some((module) => endsWith(module, suffix)))
        .map((suffix) => `modulesToSave has ${suffix}, but only these can be saved: ${namesExcept('attention')}`),
      ...this.#refusals,
    ];
  }
}
