import{Cd as e,ba as o,bb as m,e as r}from"/assets/chunk-SDVVDDFW.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
