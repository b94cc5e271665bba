import{Nd as e,ba as o,cb as m,d as r}from"/assets/chunk-STWT4KNV.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
