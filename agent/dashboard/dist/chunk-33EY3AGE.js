import{a as m,b as u,j as P,l as $,m as d,n as S}from"/assets/chunk-KQXUKIIX.js";import{ub as r}from"/assets/chunk-FMO3XYYU.js";var C=3,L=2e3;function T(n,t){let e=d("","",n,""),[o]=e.hunks,[i]=d("","","",t).hunks,s={oldStart:1,oldLines:o?.oldLines??0,newStart:1,newLines:i?.newLines??0,lines:[...o?.lines??[],...i?.lines??[]]};return{...e,hunks:[s]}}function k(n,t){if(n===t)return"";let o=d("","",n,t,"","",{context:C,maxEditLength:L});return S(o??T(n,t),$)}function E(n,t,e=o=>o){return P(n,t).map(({path:i,before:s,after:c})=>{let a=e(i),[h,l]=[s?`a/${a}`:"/dev/null",c?`b/${a}`:"/dev/null"],x=(s??c)?.executable?"100755":"100644",g=`diff --git a/${a} b/${a}
${s&&c?"":`${c?"new":"deleted"} file mode ${x}
`}`;if(!u(s)||!u(c))return`${g}Binary files ${h} and ${l} differ
`;let f=k(m(s),m(c));return g+(f&&`--- ${h}
+++ ${l}
${f}`)}).join("")}var p=1e3,y={"+":"good","-":"bad"};function A({from:n,to:t}){let e=E(n,t);return e?r("details",{children:[r("summary",{children:"Show the change to the source"}),r(j,{text:e})]}):null}function j({text:n}){let t=n.replace(/^diff --git .* b\/(.*)\n(.* file mode .*\n)?(--- .*\n\+\+\+ .*\n)?/gm,`$1
`).trimEnd().split(`
`);return r("div",{class:"diff",children:[[...t.slice(0,p).entries()].map(([e,o])=>r("pre",{"data-tone":y[o.charAt(0)],children:o},e)),t.length>p&&r("pre",{children:[t.length-p," more lines"]})]})}export{E as a,A as b,j as c};
