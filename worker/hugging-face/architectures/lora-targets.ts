import { createContext, runInContext } from 'node:vm';
import { z } from 'zod';

export const loraConfig = z.strictObject({
  /** PEFT's `r`. Default: 8. */
  rank: z.int().min(1).optional(),
  /** The update is scaled by `alpha / rank`. Default: `rank`. */
  alpha: z.number().positive().optional(),
  /** Dropout rate of the adapters' inputs. Default: 0. */
  dropout: z.number().min(0).lt(1).optional(),
  /**
   * Linear modules, embeddings and experts, by name or by a suffix such as `q_proj`. `all-linear` includes the experts,
   * but not their router. Default: the queries and values.
   */
  targetModules: z.union([z.literal('all-linear'), z.array(z.string()).min(1)]).optional(),
  /** Modules that are trained in full, such as `embed_tokens` and `lm_head` for new tokens. Default: none. */
  modulesToSave: z.array(z.string()).optional(),
});
export type LoraConfig = z.input<typeof loraConfig>;

/** The settings of an adapter that training starts from. */
export interface InitialAdapter {
  rank: number;
  alpha: number;
  dropout: number;
  /** As in PEFT, a string other than `all-linear` is a regular expression for the whole name of a module. */
  targetModules: string | string[] | undefined;
  /** The stacks of experts. Unlike in `lora`, `targetModules` does not select them. */
  targetParameters: string[];
  modulesToSave: string[];
}

/** An `attention` projection is part of a fused layer, `experts` are a parameter, and `other` has no adapter. */
export type ModuleKind = 'linear' | 'attention' | 'embedding' | 'experts' | 'other';

/** What LoRA does with a module's weights. */
type Treatment = 'frozen' | 'adapted' | 'saved';

const cannotBeSaved: readonly ModuleKind[] = ['attention', 'experts'];

const endsWith = (module: string, suffix: string) => `.${module}`.endsWith(`.${suffix}`);

function isTarget(module: string, kind: ModuleKind, target: string | RegExp): boolean {
  if (kind === 'other') return false;
  if (target instanceof RegExp) return matches(target, module);
  return target === 'all-linear' ? kind !== 'embedding' && module !== 'lm_head' : endsWith(module, target);
}

let sandbox: object | undefined;

/** An adapter is untrusted, and a regular expression can take exponential time. */
function matches(pattern: RegExp, module: string): boolean {
  sandbox ??= createContext();
  return (
    runInContext('pattern.test(module)', Object.assign(sandbox, { pattern, module }), { timeout: 10_000 }) === true
  );
}

/** Selects the modules that are trained, by the rules of PEFT's `target_modules` and `modules_to_save`. */
export class LoraTargets {
  readonly options: { rank: number; alpha: number; dropout: number };
  readonly #targets: readonly (string | RegExp)[];
  readonly #expertTargets: readonly (string | RegExp)[];
  readonly #stacks = new Map<string, boolean>();
  readonly #modulesToSave: readonly string[];
  readonly #modules = new Map<string, { kind: ModuleKind; treatment: Treatment }>();
  readonly #refusals = new Set<string>();

  constructor(config: LoraConfig | InitialAdapter, defaultTargets: readonly string[] = ['q_proj', 'v_proj']) {
    const { rank = 8, alpha = rank, dropout = 0, targetModules = defaultTargets, modulesToSave = [] } = config;
    const isPattern = typeof targetModules === 'string' && targetModules !== 'all-linear';
    this.options = { rank, alpha, dropout };
    this.#targets = isPattern ? [new RegExp(`^(?:${targetModules})$`)] : [targetModules].flat();
    this.#expertTargets = 'targetParameters' in config ? config.targetParameters : this.#targets;
    this.#modulesToSave = modulesToSave;
  }

  /** Whether `modulesToSave` names a module. */
  isToBeSaved(module: string): boolean {
    return this.#modulesToSave.some((suffix) => endsWith(module, suffix));
  }

  /** Call for each module that has weights. */
  select(module: string, kind: ModuleKind): Treatment {
    const isSaved = !cannotBeSaved.includes(kind) && this.isToBeSaved(module);
    const targets = kind === 'experts' ? this.#expertTargets : this.#targets;
    const isAdapted = targets.some((target) => isTarget(module, kind, target));
    const unsaved = isAdapted ? 'adapted' : 'frozen';
    const treatment = isSaved ? 'saved' : unsaved;
    this.#modules.set(module, { kind, treatment });
    return treatment;
  }

  /**
   * Whether a stack of experts is adapted. As in PEFT, `gate_proj` and `up_proj` together stand for `gate_up_proj`.
   * @param parameter such as `model.layers.0.mlp.experts.gate_up_proj`
   */
  selectExperts(parameter: string): boolean {
    const parts = parameter.endsWith('.gate_up_proj') ? ['gate', 'up'] : [];
    const partNames = parts.map((part) => parameter.replace(/gate_up_proj$/, `${part}_proj`));
    const targeted = partNames.filter((name) => this.select(name, 'experts') === 'adapted');
    const isAdapted = this.select(parameter, 'experts') === 'adapted' || targeted.length > 0;
    if (targeted.length === 1)
      this.refuse('the experts fuse gate_proj and up_proj; add the other to lora.targetModules');
    if (isAdapted && this.options.dropout > 0)
      this.refuse('PEFT has no dropout for the adapters of experts; remove lora.dropout, or do not target the experts');
    this.#stacks.set(parameter, isAdapted);
    return isAdapted;
  }

  /** PEFT's `target_parameters`. */
  get adaptedParameters(): string[] {
    return [...this.#stacks].flatMap(([parameter, isAdapted]) => (isAdapted ? [parameter] : []));
  }

  /** Stacks of experts are not modules. */
  modulesThatAre(treatment: Treatment): string[] {
    return [...this.#modules].flatMap(([module, each]) =>
      each.treatment === treatment && each.kind !== 'experts' ? [module] : [],
    );
  }

  refuse(problem: string): void {
    this.#refusals.add(problem);
  }

  /** For the targets of an initial adapter, once the model is built: the settings of `given` that contradict them. */
  contradictions(given: LoraConfig): string[] {
    const selectedBy = (config: LoraConfig, treatment: Treatment) => {
      const targets = new LoraTargets(config);
      for (const [module, { kind }] of this.#modules) targets.select(module, kind);
      for (const parameter of this.#stacks.keys()) targets.selectExperts(parameter);
      return [...targets.modulesThatAre(treatment), ...(treatment === 'adapted' ? targets.adaptedParameters : [])];
    };
    const shortNames = (modules: string[]) =>
      [...new Set(modules.map((module) => module.replace(/^.*\./, '')))].join(', ');
    const { rank, alpha, targetModules, modulesToSave } = given;
    const saved = this.modulesThatAre('saved');
    const adapted = [...this.modulesThatAre('adapted'), ...this.adaptedParameters];
    const differences = {
      rank: rank !== undefined && rank !== this.options.rank && this.options.rank,
      alpha: alpha !== undefined && alpha !== this.options.alpha && this.options.alpha,
      targetModules:
        targetModules !== undefined &&
        selectedBy({ targetModules, modulesToSave: saved }, 'adapted').join() !== adapted.join() &&
        `[${shortNames(adapted)}]`,
      modulesToSave:
        modulesToSave !== undefined &&
        selectedBy({ modulesToSave }, 'saved').join() !== saved.join() &&
        `[${shortNames(saved)}]`,
    };
    const advice = 'omit it to continue the adapter, or remove lora to merge it and train all weights';
    const problems = Object.entries(differences)
      .filter(([, own]) => own !== false)
      .map(([setting, own]) => `lora.${setting} contradicts the adapter, which has ${own}; ${advice}`);
    return [...problems, ...this.#refusals];
  }

  /** Unlike PEFT, reports a name without a match even if others have one. */
  problems(): string[] {
    const namesExcept = (...excluded: ModuleKind[]) => {
      const modules = [...this.#modules].filter(([, { kind }]) => !excluded.includes(kind));
      return [...new Set(modules.map(([module]) => module.replace(/^.*\.\d+\./, '')))].join(', ');
    };
    if (namesExcept('other') === '') return ['LoRA needs linear modules, but the model has none; remove lora'];
    return [
      ...this.#targets
        .filter((target) => ![...this.#modules].some(([module, { kind }]) => isTarget(module, kind, target)))
        .map((target) => `the LoRA target ${String(target)} matches no module; the model has ${namesExcept('other')}`),
      ...this.#modulesToSave
        .filter((suffix) => !this.modulesThatAre('saved').some((module) => endsWith(module, suffix)))
        .map((suffix) => `modulesToSave has ${suffix}, but only these can be saved: ${namesExcept(...cannotBeSaved)}`),
      ...this.#refusals,
    ];
  }
}
