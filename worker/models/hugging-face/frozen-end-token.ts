import { ChatTemplate } from '../../data/chat/chat-template.ts';
import { sourceOf } from '../../data/tokenizer/tokenizer.ts';
import { quoted } from '../../format.ts';
import type { FrozenEndToken } from '../../program/pretrained.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import type { LoraTargets } from './architectures/lora-targets.ts';

/*
 * A base model's tokenizer often has a token such as `<|im_end|>` on which the model was never trained. The token's row
 * of the output head is then nearly equal to the rows of other unused tokens. LoRA freezes these rows, so the model
 * cannot learn to prefer the token, and does not stop after its answers.
 *
 * causal-lm trains such a row in a new adapter (end-token-row.ts). A job whose row stays frozen gets a warning if the
 * model's generation config does not list the token. The tokenizer's EOS is no evidence, because the base model of
 * Qwen2.5 was published with `<|im_end|>` there.
 */

/** A token that ends the answers of a chat, but at which the pretrained model does not stop. */
export interface NewEndToken {
  id: number;
  text: string;
  /** The value of `addedTokens` that trains this token and the template's other markers, such as Qwen3's `<think>`. */
  advisedTokens: readonly string[];
}

/**
 * Finds the token that ends an answer without tool calls, unless `stopTokenIds` has the token. Returns undefined if the
 * token is an EOS that has replaced a marker of the template.
 * @param stopTokenIds the `eos_token_id` of the pretrained model
 * @param addedTokens the tokens that the job already adds
 */
export function findNewEndToken(
  tokenizer: Tokenizer,
  stopTokenIds: readonly number[],
  addedTokens: readonly string[],
): NewEndToken | undefined {
  const { eosTokenId, missingEndMarkers = [] } = tokenizer;
  const token = findEndToken(tokenizer);
  if (token === undefined || stopTokenIds.includes(token.id)) return undefined;
  const { id, text, markers } = token;
  const isReplacement = id === eosTokenId && missingEndMarkers.some(({ replacement }) => replacement !== undefined);
  return isReplacement ? undefined : { id, text, advisedTokens: [...new Set([...addedTokens, ...markers.values()])] };
}

export interface EndToken {
  id: number;
  text: string;
  /** This token, followed by the template's other markers, by id. */
  markers: ReadonlyMap<number, string>;
}

/** Finds the token with which the chat template ends an answer without tool calls. */
export function findEndToken(tokenizer: Tokenizer): EndToken | undefined {
  const { chatTemplate, vocabSize } = tokenizer;
  if (chatTemplate === undefined) return undefined;
  const id = endOfAnswers(chatTemplate, tokenizer);
  if (id === undefined) return undefined;
  const { added } = sourceOf(tokenizer)!;
  const text = added.get(id) ?? tokenizer.decode([id]);
  // A token without a row in the embedding is left out, because listing that token would enlarge the embedding.
  const markers = [...added].filter(
    ([markerId, marker]) => markerId < vocabSize && /^<.+>$/.test(marker) && chatTemplate.includes(marker),
  );
  return { id, text, markers: new Map([[id, text], ...markers]) };
}

function endOfAnswers(chatTemplate: string, tokenizer: Tokenizer): number | undefined {
  try {
    return new ChatTemplate(chatTemplate, tokenizer).endOfAnswers();
  } catch {
    // Ignore the error here. It is reported later, when the template is applied to a row of the data.
    return undefined;
  }
}

interface OutputHead {
  /** The targets of a model that has been built. */
  lora: LoraTargets;
  /** The tokens whose rows are trained although the rest of the head is frozen. */
  trainedTokenIds: readonly number[];
  /** Whether the architecture allows LoRA to train single rows of the embedding. */
  canTrainRows: boolean;
  continuesAdapter: boolean;
}

/** Describes `token` and the setting that trains it, if LoRA freezes the token's row of the output head. */
export function describeIfFrozen(token: NewEndToken, head: OutputHead): FrozenEndToken | undefined {
  const isFrozen = head.lora.modulesThatAre('frozen').includes('lm_head') && !head.trainedTokenIds.includes(token.id);
  return isFrozen ? { text: token.text, advice: adviceOn(token, head) } : undefined;
}

function adviceOn({ advisedTokens }: NewEndToken, { lora, canTrainRows, continuesAdapter }: OutputHead): string {
  if (canTrainRows) return `set addedTokens: [${advisedTokens.map(quoted).join(', ')}]`;
  const modules = new Set([...lora.modulesToSave, 'embed_tokens', 'lm_head']);
  const advice = `under lora, set modulesToSave: [${[...modules].join(', ')}]`;
  // An adapter that is continued cannot get further modules.
  return continuesAdapter ? `merge the adapter, set model to the result, and ${advice}` : advice;
}
