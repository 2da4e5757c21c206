import { openFile } from '../../data/shards/files.ts';
import { openTokenizer, type PrependScheme } from '../../data/text/tokenizer.ts';
import { readAtMost } from '../../io/http.ts';
import { readConfined } from '../../io/local-files.ts';
import { isRecord } from '../../program/options.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { type Json, modelError, type ParsedConfig, parseJson } from './config.ts';
import { maxBytesOf, openRepository } from './hub/repository.ts';

/** The paths of a model's files, by name. */
type Paths = ReadonlyMap<string, string>;

const templateFile = 'chat_template.jinja';
const configFile = 'tokenizer_config.json';

const read = (paths: Paths, file: string) => readConfined(paths.get(file)!, maxBytesOf(file));
const readJson = (model: string, paths: Paths, file: string) =>
  paths.has(file) ? parseJson(model, file, read(paths, file)) : {};

/** Loads tokenizer.json with the settings of the files beside it, like `AutoTokenizer` of transformers. */
export async function pretrainedTokenizer(paths: Paths, { name, json, settings }: ParsedConfig): Promise<Tokenizer> {
  const config = { ...readJson(name, paths, 'special_tokens_map.json'), ...readJson(name, paths, configFile) };
  const tokenizer = await openTokenizer(paths.get('tokenizer.json')!, {}, prependSchemeOf(config));
  const rows = Number(settings['vocab_size']);
  if (tokenizer.vocabSize > rows) {
    const problem = `the tokenizer has ${tokenizer.vocabSize} tokens, but the embedding has only ${rows} (vocab_size)`;
    throw modelError(name, `${problem}; call resize_token_embeddings of transformers, and save the model again`);
  }
  const specialTokens: Record<string, string> = {};
  for (const [key, value] of Object.entries(config)) {
    const token = isRecord(value) ? value['content'] : value;
    if (key.endsWith('_token') && typeof token === 'string') specialTokens[key] = token;
  }
  const eosToken = specialTokens['eos_token'];
  const eosTokenId = eosToken === undefined ? [json['eos_token_id']].flat()[0] : tokenizer.tokenToId(eosToken);
  const chatTemplate = templateOf(paths, config);
  return {
    ...tokenizer,
    specialTokens,
    ...(typeof eosTokenId === 'number' && { eosTokenId }),
    ...(chatTemplate !== undefined && { chatTemplate }),
  };
}

/** `LlamaTokenizer` takes this from its config, whatever tokenizer.json says. */
function prependSchemeOf({ tokenizer_class, add_prefix_space, legacy }: Json): PrependScheme | undefined {
  if (tokenizer_class !== 'LlamaTokenizer' && tokenizer_class !== 'LlamaTokenizerFast') return undefined;
  if (add_prefix_space === false) return 'never';
  return legacy === true ? 'always' : 'first';
}

function templateOf(paths: Paths, { chat_template: given }: Json): string | undefined {
  if (paths.has(templateFile)) return String(read(paths, templateFile));
  const named: unknown = Array.isArray(given) && given.find((each) => isRecord(each) && each['name'] === 'default');
  const template = isRecord(named) ? named['template'] : given;
  return typeof template === 'string' ? template : undefined;
}

/**
 * Reads a chat template, like `chat_template_path` of TRL.
 * @param location the path or URL of a `.jinja` file, or another model
 */
export async function loadChatTemplate(location: string): Promise<string> {
  if (/\.(jinja2?|j2)($|\?)/.test(location))
    return String(await readAtMost(openFile(location).stream(), maxBytesOf(templateFile)));
  const repository = await openRepository(location, undefined, process.env);
  const names = [templateFile, configFile].filter((file) => repository.names.includes(file));
  const paths = new Map((await repository.fetch(names)).map((path, at) => [names[at]!, path]));
  const template = templateOf(paths, readJson(location, paths, configFile));
  if (template !== undefined) return template;
  throw modelError(location, 'it has no chat template; set chatTemplate to an Instruct model or a .jinja file');
}
