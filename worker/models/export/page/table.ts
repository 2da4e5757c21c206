import { escapeHtml } from './chart.ts';

export const cell = (text: string): string => `<td>${escapeHtml(text)}</td>`;

export const row = (title: string, cells: string[]): string =>
  `<tr><th scope="row">${escapeHtml(title)}</th>${cells.join('')}</tr>`;

export function figure(id: string, title: string, caption: string, columns: string[], rows: string[]): string {
  const titles = columns.map((column) => `<th scope="col">${escapeHtml(column)}</th>`);
  return `<figure id="${id}" class="predictions">
<figcaption><h2>${title}</h2><output>${caption}</output></figcaption>
<table>
${titles.length === 0 ? '' : `<thead><tr>${titles.join('')}</tr></thead>\n`}<tbody>
${rows.join('\n')}
</tbody>
</table>
</figure>
`;
}
