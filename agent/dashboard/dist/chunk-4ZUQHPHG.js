function c(n,r){let t=s=>s.replace(/\r\n?/g,`
`);return t(r)===t(n)?n:n.includes(`\r
`)?t(r).replaceAll(`
`,`\r
`):r}export{c as a};
