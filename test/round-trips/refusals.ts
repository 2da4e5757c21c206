import {
  adaptsEmbedding,
  hasLayerInputs,
  hasOneTable,
  modulesOf,
  type RoundTripCase,
  type Stage,
} from './random-case.ts';

/** A reason of docs/reference/models.md for which Hayate may refuse a job. */
interface Reason {
  name: string;
  message: RegExp;
  /** @param stage undefined for the job that only evaluates the input */
  isTrue: (testCase: RoundTripCase, stage: Stage | undefined) => boolean;
}

const continuesInput = ({ adapter, stages }: RoundTripCase, stage: Stage | undefined) =>
  adapter !== undefined && stage === stages[0] && stage.lora !== 'none';

const reasons: Reason[] = [
  {
    name: 'DoRA',
    message: /use_dora in adapter_config.json is not supported/,
    isTrue: ({ adapter }) => adapter?.settings.use_dora === true,
  },
  {
    name: 'continuing low-rank matrices that the embedding shares with the head',
    message: /shares the low-rank matrices of the embedding with lm_head/,
    isTrue: (testCase, stage) => {
      const { ensure_weight_tying: isTied, target_modules: targets = [] } = testCase.adapter?.settings ?? {};
      const targetsTable = ['embed_tokens', 'wte', 'lm_head'].some((name) => targets.includes(name));
      return continuesInput(testCase, stage) && isTied === true && targetsTable;
    },
  },
  {
    name: 'continuing an attention with several ranks or alphas',
    message: /one attention differ in rank or alpha/,
    isTrue: (testCase, stage) => continuesInput(testCase, stage) && hasUnevenAttention(testCase),
  },
  {
    name: "adding tokens to Gemma 4's inputs for each layer",
    message: /vocab_size_per_layer_input/,
    isTrue: ({ base, adapter }, stage) => {
      // TRL adds the tokens of the chat template that it clones.
      const addsTokens = Boolean(stage?.addedTokens.length) || adapter?.writer === 'trlWithChatTemplate';
      const hasLargerTable = adapter?.newTokens.startsWith('resized') === true;
      return hasLayerInputs(base) && (addsTokens || hasLargerTable);
    },
  },
  {
    name: "adapting Muse Glimmer's normalized embedding",
    message: /PEFT skips the normalization of this embedding/,
    isTrue: (testCase, stage) => testCase.base.architecture === 'muse_glimmer' && adaptsEmbedding(testCase, stage),
  },
  {
    name: 'adding tokens to a tied embedding while LoRA saves the head',
    message: /PEFT cannot train single rows of a tied embedding together with all of lm_head/,
    isTrue: (testCase, stage) => Boolean(stage?.addedTokens.length) && stage!.lora !== 'none' && hasOneTable(testCase),
  },
  {
    name: 'training tokens of a tied embedding while LoRA adapts the head',
    message: /single trained rows of a tied embedding cannot be combined with an adapter for lm_head/,
    isTrue: (testCase, stage) => {
      const { base, adapter, stages } = testCase;
      const trainsTokens = Boolean(stage?.addedTokens.length) || 'trainable_token_indices' in (adapter?.settings ?? {});
      const targets = [adapter?.settings.target_modules, ...stages.map(({ lora }) => Object(lora).targetModules)];
      return base.head !== 'untied' && trainsTokens && targets.flat().includes('lm_head');
    },
  },
  {
    name: 'adding rows to a table that has low-rank matrices',
    message: /the added tokens need new rows, but the adapter has low-rank matrices/,
    isTrue: ({ adapter, stages }, stage) => {
      const targets = [adapter?.settings.target_modules, Object(stages[0].lora).targetModules].flat();
      const adaptsTable = targets.some((name) => /^(embed_tokens|embeddings|wte|lm_head)$/.test(name));
      return Boolean(stage?.addedTokens.length) && adaptsTable;
    },
  },
];

function hasUnevenAttention({ base, adapter }: RoundTripCase): boolean {
  const { rank_pattern, alpha_pattern, target_modules, exclude_modules = [] } = adapter!.settings;
  const { attention, output } = modulesOf(base.architecture);
  const isTargeted = (name: string) => target_modules === 'all-linear' || target_modules.includes(name);
  const adapted = [...attention, output].filter((name) => isTargeted(name) && !exclude_modules.includes(name));
  const patterns = Object.keys({ ...rank_pattern, ...alpha_pattern });
  return adapted.length > 1 && adapted.some((name) => patterns.includes(name));
}

/** The name of the reason that the message gives, provided that the case has that property. */
export function trueReason(message: string, testCase: RoundTripCase, stage: Stage | undefined): string | undefined {
  return reasons.find((reason) => reason.message.test(message) && reason.isTrue(testCase, stage))?.name;
}
