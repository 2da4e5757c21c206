import type { ScoredInputs } from '../../program/pretrained.ts';

/* The Python code in the model card of a classifier or a reward model. It gives the scores that the job computed. */

const loadModel = `model = AutoModelForSequenceClassification.from_pretrained(folder).eval()`;

const loadAdapter = `base = AutoModelForSequenceClassification.from_pretrained(
    PeftConfig.from_pretrained(folder).base_model_name_or_path,
    config=AutoConfig.from_pretrained(f"{folder}/base_config.json"),
    dtype=torch.float32,  # bfloat16 takes half the memory, and rounds the scores
    ignore_mismatched_sizes=True,
)
model = PeftModel.from_pretrained(base, folder).eval()`;

/** The job skips padding tokens at the end of a text, but vLLM scores the last token, whatever it is. */
const reward = `@torch.no_grad()
def reward(text, add_special_tokens):
    # A text must not end with the padding token, because some servers would score that token.
    while text.endswith(tokenizer.pad_token):
        text = text.removesuffix(tokenizer.pad_token)
    return model(**tokenizer(text, add_special_tokens=add_special_tokens, return_tensors="pt")).logits.item()`;

const classify = (texts: string, examples: string, cutting: string) => `@torch.no_grad()
def score(${texts}):
    return model(**tokenizer(${texts}, padding=True, ${cutting}, return_tensors="pt")).logits


print(model.config.id2label, score(${examples}))`;

function usageOf(kind: ScoredInputs['kinds'][number], maxLength: number | undefined): string {
  const cutting = `truncation=True${Number.isInteger(maxLength) ? `, max_length=${maxLength}` : ''}`;
  switch (kind) {
    case 'text':
      return classify('texts', '["a text"]', cutting);
    case 'textPair':
      return classify('texts, second_texts', '["a text"], ["its second text"]', cutting);
    case 'chat':
      return `def score_chat(messages):
    return reward(tokenizer.apply_chat_template(messages, tokenize=False), add_special_tokens=False)


print(score_chat([{"role": "user", "content": "a question"}, {"role": "assistant", "content": "an answer"}]))`;
    case 'completion':
      return `def score_completion(prompt, answer):
    # The tokenizer adds BOS, if it has one.
    return reward(prompt + answer + tokenizer.eos_token, add_special_tokens=True)


print(score_completion("a prompt", " and its answer"))`;
  }
}

export function scoringSection({ kinds, maxLength }: ScoredInputs, isAdapter: boolean): string[] {
  const imports = [
    'import torch',
    ...(isAdapter ? ['from peft import PeftConfig, PeftModel'] : []),
    `from transformers import ${isAdapter ? 'AutoConfig, ' : ''}AutoModelForSequenceClassification, AutoTokenizer`,
  ];
  const setup = [
    'folder = "."',
    'tokenizer = AutoTokenizer.from_pretrained(folder)',
    isAdapter ? loadAdapter : loadModel,
  ];
  const hasRewards = kinds.some((kind) => kind === 'chat' || kind === 'completion');
  const parts = [
    `${imports.join('\n')}\n\n${setup.join('\n')}`,
    ...(hasRewards ? [reward] : []),
    ...kinds.map((kind) => usageOf(kind, maxLength)),
  ];
  return ['## Scoring', 'Run this in the folder of the model:', ['```python', parts.join('\n\n\n'), '```'].join('\n')];
}
