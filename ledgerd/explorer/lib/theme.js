// Selects the light or dark theme before the page is shown, so that a dark page does not appear light at first.
// This is a plain script, because browsers run modules only later.

document.documentElement.dataset.theme = (() => {
  const wanted = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  try {
    return localStorage.getItem("ledgerd-theme") ?? wanted;
  } catch {
    // Without storage the choice lasts as long as the page.
    return wanted;
  }
})();
