import { z } from 'zod';
import { ChatTemplate } from '../data/chat/chat-template.ts';
import type { Chat } from '../data/chat/messages.ts';
import { Cells } from '../data/corpus/cells.ts';
import { type Document, exampleOf } from '../data/corpus/documents.ts';
import { fileRows } from '../data/corpus/file-rows.ts';
import type { CompletionOptions } from '../program/completions.ts';
import { openChatTokenizer, type TextParameters, type textData } from './text.ts';

/* The sample completions of `causal-lm` and `dpo`. */

export const completionParameters = {
  prompts: z
    .array(z.string().min(1))
    .max(16)
    .optional()
    .describe('Up to 16 prompts that the job completes. `[]` disables completions. Default: three from the data.'),
  maxNewTokens: z.int().min(1).default(24).describe('The longest completion, in tokens.'),
};
type Parameters = TextParameters & z.output<z.ZodObject<typeof completionParameters>>;
type Data<P extends Parameters> = Pick<ReturnType<typeof textData<P>>, 'planOf' | 'locate'>;

export function checkPrompts({ validationSplit, prompts }: Parameters, context: z.RefinementCtx): void {
  const message = 'completions need validation; set validationSplit to 1, which holds out one row, or remove prompts';
  if (validationSplit === 0 && prompts?.length) context.addIssue({ code: 'custom', path: ['prompts'], message });
}

export async function completionsOf<P extends Parameters>(
  parameters: P,
  text: Data<P>,
  model: CompletionOptions['model'],
): Promise<CompletionOptions> {
  const tokenizer = await openChatTokenizer(parameters);
  const documents = await validationDocuments(parameters, text);
  const options: CompletionOptions = {
    model,
    tokenizer,
    prompts: parameters.prompts ?? documents.map(promptOf).filter((prompt) => prompt !== ''),
    maxNewTokens: parameters.maxNewTokens,
  };
  if (documents[0]?.kind !== 'chat') return options;
  const template = new ChatTemplate(tokenizer.chatTemplate!, tokenizer);
  const encode = (content: string) => {
    // If the prompt comes from a row of the data, render it with that row's system prompt, and with the variables of
    // the row's first trained answer, such as `tools` and `enable_thinking`.
    const chat = documents.find((each) => each.kind === 'chat' && promptOf(each) === content) as Chat | undefined;
    const { turns = [] } = chat ?? {};
    const variables = chat && template.variablesOfFirstAnswer(chat);
    const system = turns.slice(0, 1).flatMap(({ message }) => (/system|developer/.test(message.role) ? message : []));
    const prompt = template.render([...system, { role: 'user', content }], variables, true);
    return tokenizer.encode(prompt, { addSpecialTokens: false });
  };
  return { ...options, tokenizer: { ...tokenizer, encode } };
}

function promptOf(document: Document): string {
  switch (document.kind) {
    case 'text':
      return document.text.trim().slice(0, 80).split(/\s+/, 6).join(' ');
    case 'completion':
      return document.prompt;
    case 'chat':
      return document.turns.find(({ message }) => message.role === 'user')?.message.content ?? '';
  }
}

/** Reads the plan's `promptRows` again. They get one kind, because the chat template applies to all prompts or none. */
async function validationDocuments<P extends Parameters>(parameters: P, text: Data<P>): Promise<Document[]> {
  const plan = await text.planOf(parameters);
  const { promptRows = [] } = plan ?? {};
  if (promptRows.length === 0) return [];
  const { files, options } = (await text.locate(parameters, plan))[promptRows[0]!.source]!;
  const tokenizer = await openChatTokenizer(parameters);
  const template = () => new ChatTemplate(tokenizer.chatTemplate!, tokenizer);
  const documents: Document[] = [];
  for (const [fileIndex, places] of Map.groupBy(promptRows, (place) => place.fileIndex)) {
    for await (const { value, rowFormat, offset } of fileRows(files[fileIndex]!, options)) {
      if (!places.some((place) => place.offset === offset)) continue;
      const example = exampleOf(new Cells(value, rowFormat), { ...rowFormat, template });
      documents.push(example.kind === 'preference' ? example.chosen : (example as Document));
      if (offset === places.at(-1)!.offset) break;
    }
  }
  return documents.filter(({ kind }) => kind === documents[0]!.kind);
}
