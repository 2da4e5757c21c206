/** Escapes the characters that Markdown or Vue would treat as markup. Code spans are left unchanged. */
export function prose(text: string): string {
  return text
    .split(/(`[^`]*`)/)
    .map((part, at) => (at % 2 === 1 ? part : part.replaceAll(/[<*{]/g, (sign) => `&#${sign.codePointAt(0)};`)))
    .join('');
}

export function table(header: readonly string[], rows: readonly (readonly string[])[]): string {
  const cell = (text: string) => prose(text).replaceAll('|', '\\|').replaceAll('\n', ' ');
  return [header, header.map(() => '---'), ...rows].map((row) => `| ${row.map(cell).join(' | ')} |`).join('\n');
}

export const code = (text: string): string => `\`${text}\``;

export const fenced = (language: string, text: string): string => `\`\`\`${language}\n${text.trim()}\n\`\`\``;
