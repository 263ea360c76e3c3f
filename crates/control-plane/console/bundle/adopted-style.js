// Replaces the `<style>` elements of xterm.js, which the Content Security Policy blocks, by constructed stylesheets.

/** A node that applies its `textContent` as a stylesheet until it is removed. */
export function adoptedStyle() {
  const sheet = new CSSStyleSheet();
  document.adoptedStyleSheets.push(sheet);
  const node = document.createComment('');
  return Object.defineProperties(node, {
    textContent: { set: (rules) => sheet.replaceSync(rules) },
    remove: {
      value() {
        document.adoptedStyleSheets = document.adoptedStyleSheets.filter((other) => other !== sheet);
        node.parentNode?.removeChild(node);
      },
    },
  });
}
