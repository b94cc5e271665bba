import{Cd as e,ba as o,bb as m,d as r}from"/assets/chunk-FWVTUCIP.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
