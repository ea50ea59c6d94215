// Keeps the page correct under a browser's translator.
//
// A translator replaces text nodes with its own elements, so Preact would update nodes that have left the page
// (https://github.com/preactjs/preact/issues/948). Therefore each element with text gets its content as its key. A change
// then replaces the element, and the translator translates the new one.
//
// A component must not return bare text. An element that has to last, such as a live region, needs a child for its text.

import { Fragment, options, toChildArray, type ComponentChildren } from "preact";

export function replaceElementsWhenTextChanges() {
  const next = options.vnode;
  options.vnode = (vnode) => {
    const { children } = vnode.props;
    if (typeof vnode.type === "string" && hasOwnText(children)) {
      vnode.key = JSON.stringify([vnode.key, contentOf(children)]);
    }
    next?.(vnode);
  };
}

function hasOwnText(children: ComponentChildren): boolean {
  return toChildArray(children).some(
    (child) => typeof child !== "object" || (child.type === Fragment && hasOwnText(child.props.children)),
  );
}

/** Includes the text of inner elements, because a translator moves words between the parts of a sentence. */
function contentOf(children: ComponentChildren): unknown[] {
  return toChildArray(children).map((child) => (typeof child === "object" ? contentOf(child.props.children) : child));
}
