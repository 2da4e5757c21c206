import { isDeepStrictEqual } from 'node:util';
import { createContext, runInContext } from 'node:vm';
import { z } from 'zod';
import type { InitialAdapter } from '../../../program/pretrained.ts';
import { textBackbone } from '../multimodal.ts';

const targetForms = 'must be all-linear, or a list of modules such as [q_proj, v_proj]';

export const loraConfig = z.strictObject({
  /** PEFT's `r`. Default: 8. */
  rank: z.int().min(1).optional(),
  /** The update is scaled by `alpha / rank`. Default: `rank`. */
  alpha: z.number().positive().optional(),
  /** Rank-stabilized LoRA (Kalajdzievski, 2023) scales the update by `alpha / √rank` instead. Default: false. */
  useRslora: z.boolean().optional(),
  /** Dropout rate of the adapters' inputs. Default: 0. */
  dropout: z.number().min(0).lt(1).optional(),
  /**
   * The linear modules, embeddings and experts to adapt, by name or by a suffix such as `q_proj`. `all-linear` includes
   * the experts, but not their router. Default: the query and value projections.
   */
  targetModules: z.union([z.literal('all-linear'), z.array(z.string()).min(1, targetForms)], targetForms).optional(),
  /** Modules that are trained in full, such as `embed_tokens` and `lm_head` for new tokens. Default: none. */
  modulesToSave: z.array(z.string()).optional(),
});
export type LoraConfig = z.input<typeof loraConfig>;

/**
 * How LoRA can adapt a module. `attention` is one projection of a fused attention layer. `experts` is a parameter that
 * stacks the weights of all experts. `unadaptable` is a linear module that PEFT refuses to adapt; `all-linear` skips
 * it. `other` is never adapted.
 */
export type ModuleKind = 'linear' | 'unadaptable' | 'attention' | 'embedding' | 'experts' | 'other';

/** An update is scaled by `alpha / rank`. */
export interface LoraSize {
  rank: number;
  alpha: number;
}

/** What LoRA does with a module's weights. `saved` means trained in full, as with PEFT's `modules_to_save`. */
type Treatment = 'frozen' | 'adapted' | 'saved';

const cannotBeSaved: readonly ModuleKind[] = ['attention', 'experts'];

const endsWith = (module: string, suffix: string) => `.${module}`.endsWith(`.${suffix}`);

/** Whether the name of `module`, or of one of its parent modules, ends with one of `suffixes`. */
export const isWithin = (module: string, suffixes: readonly string[]) =>
  suffixes.some((suffix) => `.${module}.`.includes(`.${suffix}.`));

function isTarget(module: string, kind: ModuleKind, target: string): boolean {
  if (kind === 'other') return false;
  if (target !== 'all-linear') return endsWith(module, target);
  return kind !== 'embedding' && kind !== 'unadaptable' && module !== 'lm_head';
}

const isSameSet = (a: readonly string[], b: string | readonly string[] | undefined) =>
  Array.isArray(b) && new Set(a).symmetricDifference(new Set(b)).size === 0;

let sandbox: object | undefined;

/**
 * The index of the first regular expression that matches all of `name`, or -1. Matching has a timeout, because the
 * patterns come from an untrusted adapter and can take exponential time.
 */
function firstMatch(patterns: readonly string[], name: string): number {
  if (patterns.length === 0) return -1;
  sandbox ??= createContext();
  const search = "patterns.findIndex((pattern) => new RegExp('^(?:' + pattern + ')$').test(name))";
  return runInContext(search, Object.assign(sandbox, { patterns, name }), { timeout: 10_000 });
}

/** Returns the name by which the adapter's config knows a module or a parameter. */
function nameIn(adapter: InitialAdapter | undefined, name: string): string {
  return name.replace(`${textBackbone}.`, `${adapter?.textBackbone ?? textBackbone}.`);
}

/** Whether the adapter targets the module `name`, like PEFT's `check_target_module_exists`. */
export function targetsModule(adapter: InitialAdapter, name: string, kind: ModuleKind = 'linear'): boolean {
  const module = nameIn(adapter, name);
  const { targetModules = [], excludeModules, modulesToSave, layers } = adapter;
  const isNamedBy = (names: string | string[]) =>
    Array.isArray(names) ? names.some((each) => endsWith(module, each)) : firstMatch([names], module) === 0;
  if (kind === 'other' || isNamedBy(excludeModules) || isWithin(module, modulesToSave)) return false;
  if (targetModules === 'all-linear') return isTarget(module, kind, targetModules);
  const isLimited = layers.length > 0 && Array.isArray(targetModules) && !targetModules.includes(module);
  const layer = Number(/\.(\d+)\./.exec(module)?.[1]);
  return isNamedBy(targetModules) && (!isLimited || layers.includes(layer));
}

export const targetsParameter = (adapter: InitialAdapter, parameter: string) =>
  adapter.targetParameters.some((target) => endsWith(nameIn(adapter, parameter), target));

/**
 * Returns the adapter's rank and alpha for `name`, after applying PEFT's `rank_pattern` and `alpha_pattern`.
 * @param name a module, or a parameter of `target_parameters`. If omitted, the adapter's defaults are returned
 */
export function settingsIn(adapter: InitialAdapter, name?: string): LoraSize {
  const valueIn = (values: Readonly<Record<string, number>>) => {
    const patterns = Object.keys(values).map((pattern) => `(.*\\.)?(${pattern})`);
    return name === undefined ? undefined : Object.values(values)[firstMatch(patterns, nameIn(adapter, name))];
  };
  return { rank: valueIn(adapter.rankPattern) ?? adapter.rank, alpha: valueIn(adapter.alphaPattern) ?? adapter.alpha };
}

/** Like {@link settingsIn}, but if the adapter has `use_rslora`, `alpha` is multiplied by √rank. */
export function sizeIn(adapter: InitialAdapter, name?: string): LoraSize {
  const { rank, alpha } = settingsIn(adapter, name);
  return { rank, alpha: adapter.isRankStabilized ? alpha * Math.sqrt(rank) : alpha };
}

/** Selects the modules that are trained, by the rules of PEFT's `target_modules` and `modules_to_save`. */
export class LoraTargets {
  readonly options: LoraSize & { dropout: number };
  /** The settings as PEFT's config states them. With rsLoRA, `options.alpha` is `alpha` times √rank. */
  readonly stated: LoraSize & { isRankStabilized: boolean };
  readonly modulesToSave: readonly string[];
  /** Whether the adapter treats the output head like the tied embedding, as with PEFT's `ensure_weight_tying`. */
  tiesHead = false;
  /** The output head, if it is adapted only because it is tied to an adapted embedding. */
  #impliedTarget: string | undefined;
  readonly #adapter: InitialAdapter | undefined;
  readonly #targets: readonly string[];
  readonly #hasDefaultTargets: boolean;
  readonly #stacks = new Map<string, boolean>();
  readonly #routers = { modules: [] as string[], parameters: [] as string[] };
  readonly #modules = new Map<string, { kind: ModuleKind; treatment: Treatment }>();
  readonly #refusals = new Set<string>();

  constructor(config: LoraConfig | InitialAdapter, defaultTargets: readonly string[] = ['q_proj', 'v_proj']) {
    const { rank = 8, alpha = rank, dropout = 0, targetModules = defaultTargets, modulesToSave = [] } = config;
    const isInitial = 'targetParameters' in config;
    this.#adapter = isInitial ? { ...config, targetModules: config.targetModules ?? [...defaultTargets] } : undefined;
    this.#targets = [targetModules].flat();
    this.#hasDefaultTargets = config.targetModules === undefined;
    const isRankStabilized = isInitial ? config.isRankStabilized : config.useRslora === true;
    this.stated = { rank, alpha, isRankStabilized };
    this.options = { rank, alpha: isRankStabilized ? alpha * Math.sqrt(rank) : alpha, dropout };
    this.modulesToSave = modulesToSave;
  }

  isToBeSaved(module: string): boolean {
    return this.modulesToSave.some((suffix) => endsWith(nameIn(this.#adapter, module), suffix));
  }

  /** Decides and records what LoRA does with a module. Call it for each module that has weights. */
  select(module: string, kind: ModuleKind): Treatment {
    const isSaved = !cannotBeSaved.includes(kind) && this.isToBeSaved(module);
    const isAdapted = module === this.#impliedTarget || this.#isTarget(module, kind);
    if (isAdapted && kind === 'unadaptable')
      this.refuse(`PEFT refuses an adapter for ${module.replace(/^.*\./, '')} in this model; do not target it`);
    const unsaved = isAdapted ? 'adapted' : 'frozen';
    const treatment = isSaved ? 'saved' : unsaved;
    this.#modules.set(module, { kind, treatment });
    return treatment;
  }

  /**
   * Whether LoRA must untie the output head from the embedding.
   * @param head undefined if LoRA cannot train the head
   * @param trainsTokens whether single rows of the embedding are trained
   */
  separates(embedding: string, head: string | undefined, trainsTokens: boolean): boolean {
    const ofEmbedding = this.select(embedding, 'embedding');
    if (head === undefined) return ofEmbedding !== 'frozen';
    this.tiesHead = this.#adapter?.ensuresWeightTying === true && ofEmbedding !== 'frozen';
    // The head keeps its own low-rank matrices, because they can differ from those of the embedding. PEFT means to
    // share the matrices, but its cast to float32 separates them if the base model is in bfloat16 or float16.
    if (this.tiesHead && ofEmbedding === 'adapted') this.#impliedTarget = head;
    else if (this.tiesHead) {
      this.#modules.set(head, { kind: 'linear', treatment: ofEmbedding });
      return false;
    }
    const ofHead = this.select(head, 'linear');
    if (trainsTokens && ofEmbedding === 'frozen' && ofHead === 'saved') {
      const problem = `PEFT cannot train single rows of a tied embedding together with all of ${head}`;
      this.refuse(`${problem}; in modulesToSave, name both ${embedding} and ${head}, or neither`);
    }
    // PEFT would also write the embedding's trained rows into the head, and then add the head's low-rank update.
    if (trainsTokens && ofEmbedding === 'frozen' && ofHead === 'adapted') {
      const problem = `single trained rows of a tied embedding cannot be combined with an adapter for ${head}`;
      this.refuse(`${problem}; do not target ${head}, or first merge the adapter with PEFT's merge_and_unload`);
    }
    return ofEmbedding !== 'frozen' || ofHead !== 'frozen';
  }

  sizeOf(name: string): LoraSize {
    const { rank, alpha } = this.options;
    return this.#adapter === undefined ? { rank, alpha } : sizeIn(this.#adapter, name);
  }

  /**
   * If an MoE router is adapted, returns the name of its targeted module or parameter. A router is adapted only if
   * training continues from a pretrained adapter that targets the router.
   * @param parameter the router's weight, such as `model.layers.0.mlp.gate.weight`
   */
  selectRouter(parameter: string): string | undefined {
    if (this.#adapter === undefined) return undefined;
    const module = parameter.replace(/\.\w+$/, '');
    const isParameter = targetsParameter(this.#adapter, parameter);
    if (!isParameter && !targetsModule(this.#adapter, module)) return undefined;
    if (this.options.dropout > 0) this.refuse('the adapters of routers have no dropout; set lora.dropout to 0');
    if (isParameter) this.#routers.parameters.push(parameter);
    else this.#routers.modules.push(module);
    return isParameter ? parameter : module;
  }

  /**
   * Whether a parameter with stacked expert weights is adapted. As in PEFT, targeting both `gate_proj` and `up_proj`
   * selects `gate_up_proj`.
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

  /** PEFT's `target_modules` and `target_parameters`. */
  get adapted(): { modules: string[]; parameters: string[] } {
    return {
      modules: [...this.modulesThatAre('adapted'), ...this.#routers.modules],
      parameters: [...this.#adaptedStacks, ...this.#routers.parameters],
    };
  }

  get #adaptedStacks(): string[] {
    return [...this.#stacks].flatMap(([parameter, isAdapted]) => (isAdapted ? [parameter] : []));
  }

  /** The modules with this treatment. Stacked expert weights are left out, because they are parameters, not modules. */
  modulesThatAre(treatment: Treatment): string[] {
    return [...this.#modules].flatMap(([module, each]) =>
      each.treatment === treatment && each.kind !== 'experts' ? [module] : [],
    );
  }

  refuse(problem: string): void {
    this.#refusals.add(problem);
  }

  /** Lists the user's LoRA settings that contradict the pretrained adapter. Call it after the model is built. */
  contradictions({ rank, alpha, useRslora, targetModules, modulesToSave }: LoraConfig): string[] {
    const own = this.#adapter!;
    const shortNames = (modules: string[]) =>
      [...new Set(modules.map((module) => module.replace(/^.*\./, '')))].join(', ');
    const adapted = [...this.modulesThatAre('adapted'), ...this.#adaptedStacks];
    const differences = {
      rank: rank !== undefined && rank !== own.rank && own.rank,
      alpha: alpha !== undefined && alpha !== own.alpha && own.alpha,
      useRslora: useRslora !== undefined && useRslora !== own.isRankStabilized && String(own.isRankStabilized),
      targetModules: targetModules !== undefined && !this.#isTargetedBy(targetModules) && `[${shortNames(adapted)}]`,
      modulesToSave:
        modulesToSave !== undefined &&
        !this.#isSavedBy(modulesToSave) &&
        `[${shortNames(this.modulesThatAre('saved'))}]`,
    };
    const advice = 'omit it to continue the adapter, or remove lora to merge it and train all weights';
    const problems = Object.entries(differences)
      .filter(([, value]) => value !== false)
      .map(([setting, value]) => `lora.${setting} contradicts the adapter, which has ${value}; ${advice}`);
    return [...problems, ...this.#refusals];
  }

  /** Whether `targetModules` selects the same modules as the pretrained adapter, within the adapter's layers. */
  #isTargetedBy(targetModules: NonNullable<LoraConfig['targetModules']>): boolean {
    const own = this.#adapter!;
    // Like PEFT, expand all-linear to a list of names first, so that layers_to_transform applies to the list.
    const asList = targetModules === 'all-linear' ? this.#selectedBy({ targetModules }, 'adapted') : undefined;
    const names = asList?.map((module) => module.replace(/^.*\./, '')) ?? (targetModules as string[]);
    const adapted = this.modulesThatAre('adapted');
    const selected = this.#selectedBy({ ...own, targetModules: names }, 'adapted');
    const isSameSelection = [selected, asList].some((modules) => isDeepStrictEqual(modules, adapted));
    // For all-linear, do not compare the experts: whether PEFT includes them depends on the model.
    if (targetModules === 'all-linear' || isSameSet(targetModules, own.targetModules)) return isSameSelection;
    // `targetModules` must not select experts that the adapter leaves frozen. For this check, skip every name that
    // matches a module that the adapter adapts or excludes.
    const excluded = Array.isArray(own.excludeModules) ? own.excludeModules : [];
    const others = targetModules.filter((name) => ![...adapted, ...excluded].some((module) => endsWith(module, name)));
    const given = this.#replayed({ targetModules: others });
    return isSameSelection && given.#adaptedStacks.every((stack) => this.#stacks.get(stack));
  }

  #isSavedBy(modulesToSave: string[]): boolean {
    const selected = this.#selectedBy({ modulesToSave }, 'saved');
    const listed = this.#selectedBy({ modulesToSave: this.#adapter!.modulesToSave }, 'saved');
    // `modulesToSave` must select the same modules as the adapter's config. It may also select the output head, if the
    // head is tied to one of those modules.
    return [listed, this.modulesThatAre('saved')].some((modules) => isDeepStrictEqual(modules, selected));
  }

  #selectedBy(config: LoraConfig | InitialAdapter, treatment: Treatment): string[] {
    return this.#replayed(config).modulesThatAre(treatment);
  }

  /** Runs the module selection again with a different LoRA config, and returns the result. */
  #replayed(config: LoraConfig | InitialAdapter): LoraTargets {
    const targets = new LoraTargets({ modulesToSave: this.modulesThatAre('saved'), ...config });
    for (const [module, { kind }] of this.#modules) targets.select(module, kind);
    for (const parameter of this.#stacks.keys()) targets.selectExperts(parameter);
    return targets;
  }

  /** Lists invalid targets. Unlike PEFT, it reports every name that matches no module, even if other names match. */
  problems(): string[] {
    const namesExcept = (...excluded: ModuleKind[]) => {
      const modules = [...this.#modules].filter(([, { kind }]) => !excluded.includes(kind));
      return [...new Set(modules.map(([module]) => module.replace(/^.*\.\d+\./, '')))].join(', ');
    };
    if (namesExcept('other') === '') return ['LoRA needs linear modules, but the model has none; remove lora'];
    const isMatched = (target: string) =>
      [...this.#modules].some(([module, { kind }]) => isTarget(module, kind, target));
    // If the default targets are used, only one of them has to match a module. The defaults may name layer types that a
    // particular hybrid model does not have.
    const required = this.#hasDefaultTargets && this.#targets.some(isMatched) ? [] : this.#targets;
    const adviceOn = (target: string) =>
      /^all([-_]linear)?$/.test(target)
        ? 'to adapt all linear modules, write targetModules: all-linear, without brackets'
        : `the model has ${namesExcept('other')}`;
    return [
      ...required
        .filter((target) => !isMatched(target))
        .map((target) => `the LoRA target ${target} matches no module; ${adviceOn(target)}`),
      ...this.modulesToSave
        .filter((suffix) => !this.modulesThatAre('saved').some((module) => endsWith(module, suffix)))
        .map((suffix) => `modulesToSave has ${suffix}, but only these can be saved: ${namesExcept(...cannotBeSaved)}`),
      ...this.#refusals,
    ];
  }

  #isTarget(name: string, kind: ModuleKind): boolean {
    if (this.#adapter === undefined) return this.#targets.some((target) => isTarget(name, kind, target));
    return kind === 'experts' ? targetsParameter(this.#adapter, name) : targetsModule(this.#adapter, name, kind);
  }
}
