import{Dd as e,ba as o,bb as m,e as r}from"/assets/chunk-TP5UBG2G.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
