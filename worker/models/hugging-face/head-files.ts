import { gunzipSync, gzipSync } from 'node:zlib';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { z } from 'zod';
import { sourceOf } from '../../data/tokenizer/tokenizer.ts';
import { sentenceTransformersFiles } from '../../program/pretrained.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { type Json, type ParsedConfig, parseJson } from './config.ts';
import { textConfig } from './multimodal.ts';
import { type Head, isTextClassifier } from './select-head.ts';

/* The files beside a model's weights that depend on its head. */

/** The files that an export copies, by name, gzipped and in base64. */
type PackedFiles = Readonly<Record<string, string>>;

export const packedFile = (content: string | Uint8Array) => gzipSync(content).toString('base64');

const unpacked = (file: string) => gunzipSync(Buffer.from(file, 'base64'));

/**
 * Returns the id of the token that a decoder's classifier skips at the end of a text. As in TRL, that is the
 * tokenizer's padding, or else its EOS. An override or a trained classifier's own setting comes first.
 */
export function padTokenIdOf({ json, settings }: ParsedConfig, tokenizer?: Tokenizer, overrides: Json = {}) {
  const stated = textConfig(json)['pad_token_id'];
  const padToken = tokenizer?.specialTokens?.['pad_token'];
  const ofTokenizer = padToken === undefined ? undefined : sourceOf(tokenizer!)?.vocabulary.get(padToken);
  const isDecided = 'pad_token_id' in overrides || isTextClassifier(settings);
  const candidates = [
    isDecided ? stated : undefined,
    ofTokenizer,
    stated,
    tokenizer?.eosTokenId,
    [settings.eos_token_id].flat()[0],
  ];
  return candidates.find((id): id is number => typeof id === 'number' && id >= 0);
}

/** Makes the exported tokenizer pad with `padToken`. With any other token, a batch would be scored at its padding. */
export function withPadToken(files: PackedFiles, padToken: string): PackedFiles {
  const names = ['tokenizer_config.json', ...('special_tokens_map.json' in files ? ['special_tokens_map.json'] : [])];
  const read = (name: string) => (name in files ? parseJson(name, name, unpacked(files[name]!)) : {});
  const changed = (name: string) => ({ ...read(name), pad_token: padToken });
  const entries = names.map((name) => [name, packedFile(`${JSON.stringify(changed(name), null, 2)}\n`)]);
  return { ...files, ...Object.fromEntries(entries) };
}

/** A list of modules of sentence-transformers, none of which has weights of its own. */
const weightlessModules = z.array(z.object({ type: z.string().regex(/\.(Transformer|Pooling|Normalize)$/) }));

/**
 * Removes the files of sentence-transformers, unless the model is still what they describe: a backbone that gives
 * embeddings, or a cross-encoder.
 */
export function withFilesOfHead(files: PackedFiles, head: Head, { settings }: ParsedConfig): PackedFiles {
  const isDescribed = head.kind === (isTextClassifier(settings) ? 'classifier' : 'none');
  const modules = 'modules.json' in files ? parseOptional(String(unpacked(files['modules.json']))) : [];
  if (isDescribed && weightlessModules.safeParse(modules).success) return files;
  return Object.fromEntries(Object.entries(files).filter(([name]) => !sentenceTransformersFiles.includes(name)));
}
