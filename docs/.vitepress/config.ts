import { globSync, readFileSync, statSync } from 'node:fs';
import path from 'node:path';
import { defineConfig, type MarkdownRenderer } from 'vitepress';

const docs = path.resolve(import.meta.dirname, '..');

/** Sidebar entries, titled by their first heading. */
function pages(...patterns: string[]) {
  const files = new Set(patterns.flatMap((pattern) => globSync(`${pattern}.md`, { cwd: docs }).sort()));
  return [...files].map((file) => ({
    text: /^# (.*)$/m.exec(readFileSync(path.join(docs, file), 'utf8'))?.[1] ?? file,
    link: `/${file}`,
  }));
}

/** Source files are not part of the site, so a link to one becomes text with its path as a tooltip. */
function unlinkSources(markdown: MarkdownRenderer): void {
  markdown.core.ruler.push('unlink_sources', ({ tokens, env }) => {
    const inline = tokens.flatMap(({ children }) => children ?? []);
    for (const [at, open] of inline.entries()) {
      const [file] = (open.attrGet('href') ?? '').split('#');
      if (open.type !== 'link_open' || !file || file.includes(':')) continue;
      const target = path.resolve(path.dirname((env as { path: string }).path), file);
      // statSync fails the build if the target is missing.
      if (statSync(target).isFile() && target.startsWith(docs) && target.endsWith('.md')) continue;
      const title = path.relative(path.dirname(docs), target);
      const close = inline.slice(at).find(({ type }) => type === 'link_close');
      Object.assign(open, { type: 'source_open', tag: 'abbr', attrs: [['title', title]] });
      Object.assign(close ?? {}, { type: 'source_close', tag: 'abbr' });
    }
  });
}

export default defineConfig({
  title: 'Hayate',
  description: 'Data-parallel training on Kubernetes, in TypeScript',
  cacheDir: '../node_modules/.cache/vitepress',
  markdown: {
    config: unlinkSources,
    // As on GitHub, so that the same links work in both places.
    anchor: {
      slugify: (heading) =>
        heading
          .toLowerCase()
          .replace(/[^\p{L}\p{N}_ -]/gu, '')
          .replaceAll(' ', '-'),
    },
  },
  ignoreDeadLinks: 'localhostLinks',
  // Tables and 120-column code need the width of the outline.
  transformPageData({ relativePath, frontmatter }) {
    if (/^(reference|tutorials|architecture|benchmarks)/.test(relativePath)) frontmatter['aside'] = false;
  },
  themeConfig: {
    nav: [{ text: 'Reference', items: pages('reference/*') }],
    search: { provider: 'local' },
    sidebar: [
      { text: 'Tutorials', items: pages('tutorials/first-model', 'tutorials/*') },
      {
        text: 'Training guides',
        items: pages('guides/programs', 'guides/!(install|images|monitoring|security|runbook)'),
      },
      { text: 'Administration guides', items: pages('guides/install', 'guides/{images,monitoring,security,runbook}') },
      { text: 'Concepts', items: pages('architecture', 'concepts/*', 'benchmarks') },
      { text: 'Reference', items: pages('reference/*') },
      { text: 'Design decisions', collapsed: true, items: pages('adr/*') },
    ],
  },
});
