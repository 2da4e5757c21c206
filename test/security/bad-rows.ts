import { cpSync, readFileSync } from 'node:fs';
import path from 'node:path';
import type { DataServer } from '../../worker/data/testing/data-server.ts';
import { fixture } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import type { BuiltinName } from '../../worker/program/load.ts';

/** Every text, answer and unread cell of a bad row has this word. */
export const mark = 'PRIVATE';

export interface BadFile {
  kind: string;
  program: BuiltinName;
  parameters: Record<string, unknown>;
}

const text = `a ${mark} text`;
const user = { role: 'user', content: text };
const assistant = { role: 'assistant', content: text };
const chatWith = (...messages: unknown[]): object => ({ messages: [user, ...messages] });
const goodChat = {
  messages: [
    { ...user, content: 'cat' },
    { ...assistant, content: 'dog' },
  ],
};
const goodPair = { prompt: 'the', chosen: ' cat', rejected: ' dog' };
const pair = { prompt: text, chosen: text, rejected: `${text}.` };

/** Raises with a message's content, and reads the field that a message's content names. */
const template = `{% for m in messages %}{% if m.content.startswith('raise') %}{{ raise_exception('bad: ' + m.content) }}{% endif %}{% if m.content.startswith('read') %}{{ absent[m.content] }}{% endif %}{{ m.role }}:{{ m.content }}{{ eos_token }}{% endfor %}{% if add_generation_prompt %}assistant:{% endif %}`;

const badMessages: Record<string, object> = {
  'a message that is a string': chatWith(text),
  'an unknown role': chatWith({ role: text, content: text }),
  'a flag that is a text': chatWith({ ...assistant, train: text }),
  'a part of another type': chatWith({ role: 'assistant', content: [{ type: text }] }),
  'a content that is an object': chatWith({ role: 'assistant', content: { note: text } }),
  'a tool call without a name': chatWith({ ...assistant, tool_calls: [{ arguments: text }] }),
  'arguments that are a text': chatWith({ ...assistant, tool_calls: [{ name: 'f', arguments: text }] }),
  'arguments that are broken JSON': chatWith({ ...assistant, tool_calls: [{ name: 'f', arguments: `[${mark}]` }] }),
  'messages that are a text': { messages: text },
  'messages that are broken JSON': { messages: `[${mark}]` },
  'no answer': chatWith(),
  'options that are a text': { ...chatWith(assistant), chat_template_kwargs: text },
  'a template that raises with the content': chatWith({ ...assistant, content: `raise ${mark}` }),
  'a template that reads the content as a field': chatWith({ ...assistant, content: `read ${mark}` }),
};

const badPairs: Record<string, object> = {
  'a missing side': { ...pair, rejected: null },
  'a side that is a number': { ...pair, chosen: 1 },
  'a side with an unknown role': { prompt: [user], chosen: [{ role: text }], rejected: [assistant] },
};

/** The good rows, the bad rows by kind, and the parameters of each program that reads texts. */
const textCases: [BuiltinName, object[], Record<string, object>][] = [
  ['causal-lm', [goodChat], badMessages],
  ['causal-lm', [{ instruction: 'cat', output: 'dog' }], { 'a null answer': { instruction: text, output: null } }],
  ['causal-lm', [{ text: 'the cat' }], { 'a text that is a list': { text: [text] }, 'a row that is a list': [text] }],
  ['dpo', [goodPair], badPairs],
  ['reward-model', [goodPair], { ...badPairs, 'a margin that is a text': { ...pair, margin: text } }],
  [
    'text-classification',
    ['cat', 'dog'].map((label) => ({ text: label, label })),
    {
      'no label': { text, label: null },
      'a label that is an object': { text, label: { note: text } },
      'a list with an object': { text, label: [{ note: text }] },
      'no text': { text: null, label: 'cat' },
    },
  ],
];

function modelWithTokenizer(server: DataServer, name: string): string {
  cpSync(fixture(name), server.path(name), { recursive: true });
  cpSync(fixture('llama3/tokenizer.json'), server.path(`${name}/tokenizer.json`));
  return server.path(name);
}

/** Writes one file for each program and each kind of bad row. */
export function writeBadFiles(server: DataServer): BadFile[] {
  const encoder = modelWithTokenizer(server, 'bert-classifier');
  const chatTemplate = server.write('template.jinja', template);
  const files: BadFile[] = [];
  const add = (program: BuiltinName, kind: string, extension: string, content: string | Buffer, more: object = {}) => {
    const data = server.write(`rows-${files.length}.${extension}`, content);
    const models: Partial<Record<BuiltinName, string>> = {
      'text-classification': encoder,
      'image-classification': fixture('vit'),
    };
    const model = models[program] ?? fixture('llama3');
    const forChats = models[program] === undefined && { chatTemplate };
    files.push({ kind, program, parameters: { model, data, validationSplit: 0, ...forChats, ...more } });
  };
  for (const [program, goodRows, badRows] of textCases) {
    const good = goodRows.map((row) => `${JSON.stringify(row)}\n`).join('');
    for (const [kind, row] of Object.entries(badRows))
      add(program, kind, 'jsonl', good + JSON.stringify(Array.isArray(row) ? row : { account: mark, ...row }));
  }
  for (const [program, goodRows] of textCases.slice(2)) {
    const good = goodRows.map((row) => JSON.stringify(row));
    const header = Object.keys(goodRows[0]!).join();
    add(program, 'a line that is no JSON', 'jsonl', `${good.join('\n')}\n{"text": ${mark}}`);
    add(program, 'an element that is no JSON', 'json', `[${good.join()}, ${mark}]`);
    add(program, 'other columns', 'jsonl', JSON.stringify({ question: text, account: mark }));
    add(program, 'a CSV file without a header', 'csv', `${text},${mark}\ncat,dog\n`);
    add(program, 'a first line with equal cells', 'csv', `${mark},${mark}\ncat,dog\n`);
    add(program, 'too many cells', 'csv', `${header}\n${text},${text},${text},${text}\n`);
    add(program, 'an open quote', 'csv', `${header}\n"${text}\n`);
  }
  const named = { textColumn: 'review' };
  add('text-classification', 'a named column and no header', 'csv', `${text},${mark}\ncat,dog\n`, named);
  const regression = { problemType: 'regression' };
  add('text-classification', 'a score that is no number', 'csv', `text,label\ncat,1.5\n${text},high\n`, regression);
  const absentImages = readFileSync(path.join(import.meta.dirname, 'marked-paths.parquet'));
  add('image-classification', 'a path instead of an image', 'parquet', absentImages);
  return files;
}
