import { globSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { defineConfig } from 'vitepress';
import { linkSources, serveSources, writeSources } from './sources.ts';

const docs = path.resolve(import.meta.dirname, '..');

/** Sidebar entries, titled by their first heading. */
function pages(...patterns: string[]) {
  const files = new Set(patterns.flatMap((pattern) => globSync(`${pattern}.md`, { cwd: docs }).sort()));
  return [...files].map((file) => {
    const [, title = file] = /^# (.*)/m.exec(readFileSync(path.join(docs, file), 'utf8')) ?? [];
    return { text: title, link: `/${file}` };
  });
}

export default defineConfig({
  title: 'Hayate',
  description: 'Data-parallel training on Kubernetes, in TypeScript',
  cacheDir: '../node_modules/.cache/vitepress',
  head: [['style', {}, readFileSync(path.join(import.meta.dirname, 'style.css'), 'utf8')]],
  vite: { plugins: [serveSources] },
  buildEnd: writeSources,
  markdown: {
    config: linkSources,
    // The default dark theme has too little contrast in comments, which hold the docstrings of options.
    theme: { light: 'github-light', dark: 'github-dark-default' },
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
    if (/^(reference|tutorials|benchmarks|status)/.test(relativePath)) frontmatter['aside'] = false;
    if (relativePath.startsWith('reference')) frontmatter['pageClass'] = 'reference';
  },
  themeConfig: {
    nav: [{ text: 'Reference', items: pages('reference/*') }],
    search: { provider: 'local' },
    sidebar: [
      { text: 'Tutorials', items: pages('tutorials/first-model', 'tutorials/*') },
      {
        text: 'Training guides',
        items: pages(
          'guides/hugging-face',
          'guides/programs',
          'guides/!(install|queues|company-networks|images|monitoring|security|runbook)',
        ),
      },
      {
        text: 'Administration guides',
        items: pages('guides/install', 'guides/queues', 'guides/{company-networks,images,monitoring,security,runbook}'),
      },
      { text: 'Concepts', items: pages('architecture', 'concepts/*', 'benchmarks', 'status') },
      { text: 'Reference', items: pages('reference/*') },
      { text: 'Design notes', items: pages('design/*') },
      { text: 'Development', items: pages('development/tests', 'development/*') },
    ],
  },
});
